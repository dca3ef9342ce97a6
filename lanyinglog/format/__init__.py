"""The values that clients, nodes and stored logs share, each with its encoding, its limits and its validation.

Among them are batches, topics, conditions, rows, rooms, routes and notifications. Nothing here does I/O, and every
package but `text` may import this one.
"""
