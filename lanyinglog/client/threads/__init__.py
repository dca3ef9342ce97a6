"""The bridge between threads and the async client: `portal` carries the blocking client's calls to its event loop."""
