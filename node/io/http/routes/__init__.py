"""The routes of the HTTP API, one module for each subject.

A new route needs a handler and a line in `ROUTES` of its module, and a description in `node.io.http.openapi`.
"""
