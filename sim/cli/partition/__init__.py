"""`ridethrough partition`. `command.py` lists its commands.

Importing this package imports none of them, because `native_choice.py` must first choose the compiled modules.
"""
