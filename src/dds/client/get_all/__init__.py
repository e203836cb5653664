"""Writes everything that an identity has as plain files, from the network or from the directories of stopped nodes."""
