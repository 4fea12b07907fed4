"""The system calls of each platform. `system.platform` defines their protocol, and chooses one."""
