"""Small objects. Posts are acknowledged from an append log and packed later; concurrent puts of photos share a pack at once."""
