"""What a copied working key does against its owner, and the story in which the backup undoes it."""
