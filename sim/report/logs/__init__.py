"""The logs of a simulated cluster at one moment, as scripts (`VirtualCluster.view`) and the debugger show them.

`watch` reads them from a running world into the rows of `nodes`, with the words of `commands`. `view` prints these rows as a
table, and `picture` draws them. `messages` has the words for messages.
"""
