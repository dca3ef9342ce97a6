"""The leader's delivery logic for consumer groups: assignment, acks, redelivery and dead letters. No I/O."""
