"""The pages for people: storing and watching (`/`), and reading with every block checked in the browser (`/open/`)."""
