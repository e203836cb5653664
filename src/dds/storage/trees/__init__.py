"""The user's files: directory trees and CAR files as sources of a put, and as destinations of a get."""
