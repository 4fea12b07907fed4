"""What a served store keeps about its clients: users, ACLs and quotas."""
