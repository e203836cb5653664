"""The rules of the S3 protocol: signatures, XML, conditions and access. No I/O; time is passed in."""
