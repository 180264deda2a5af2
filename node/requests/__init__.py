"""Clients' requests inside a replica: writes on their way into the log, and queries until they may be answered."""
