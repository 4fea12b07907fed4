"""What it takes to be a guest in the application's Python process."""
