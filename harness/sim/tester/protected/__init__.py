"""Users with a working key and no thief: they protect their homes, revoke keys, restore disk images and follow hints."""
