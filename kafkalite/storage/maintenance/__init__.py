"""Check, repair, back up, clean and copy a store. Only the public API imports this package."""
