"""The HTTP gateway, which serves DDS content to browsers and IPFS tools."""
