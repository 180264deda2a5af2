"""A real file system on a disk whose writes are recorded, and the images that power cuts would leave of it.

Start with `device.py`.
"""
