"""Check, repair, back up, clean and copy a store. Only the public face imports this package."""
