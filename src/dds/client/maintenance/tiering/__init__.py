"""Tiering: choosing each object's storage class and moving it there."""
