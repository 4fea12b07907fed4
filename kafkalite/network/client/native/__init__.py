"""What works only on a kafkalite server, through its extension APIs."""
