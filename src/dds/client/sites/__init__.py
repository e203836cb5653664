"""Sites: content that is published under a stable name, with its versions and a key for a build server."""
