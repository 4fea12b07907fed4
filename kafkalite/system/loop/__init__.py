"""What code in an asyncio event loop needs: thread pools, batching, and waiting for records."""
