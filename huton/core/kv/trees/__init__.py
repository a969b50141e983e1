"""The storage of collections, such as hashes and lists: counted B+trees whose pages are records of the state."""
