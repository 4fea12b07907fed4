"""What code in an asyncio event loop needs: thread pools, batching, and waiting for records.

Modules:

    threads     thread pools for work that would block a loop
    batching    commits the items of many tasks together
    waiting     waits until a log grows
    event_loop  an event loop that can watch descriptors on all platforms

Wake flag and arm are terms of `system`. Log is from `backend`.
"""
