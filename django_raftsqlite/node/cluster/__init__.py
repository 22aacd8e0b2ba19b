"""What the members tell each other about requests, the write lease and membership. No disk, no sockets."""
