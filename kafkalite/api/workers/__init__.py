"""Worker pools: processes that pass the records of a group to a handler."""
