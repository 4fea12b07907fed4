"""The backend on a storage engine in this process."""
