"""What a release consists of: the packages (`make dist`) and the manual as a site (`make docs`)."""
