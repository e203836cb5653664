"""Small objects: acknowledged from an append log, and packed into a segment later."""
