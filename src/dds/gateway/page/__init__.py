"""The web interface: uploads and status (`/`), and a reader that verifies every block in the browser (`/open/`)."""
