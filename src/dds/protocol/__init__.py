"""Sans-I/O state machines and policies: uploads, downloads, discovery, audits and repair. Events in, effects out."""
