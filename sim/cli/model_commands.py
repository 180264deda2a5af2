"""The commands of `ridethrough model`. `ridethrough cluster` needs the list, too, for its hints."""

from typing import Final

from sim.cli.groups import Entry

SECTIONS: Final = {
    "Train and query": (
        Entry("observe", "sim.cli.model.rank", "Record that users took items."),
        Entry("rank", "sim.cli.model.rank", "Get the best items for a user, or items similar to one."),
    ),
    "Versions and settings": (
        Entry("publish", "sim.cli.model.manage", "Make a fixed copy of the model, and let it serve."),
        Entry("rollback", "sim.cli.model.manage", "Roll the model back to an earlier version."),
        Entry("configure", "sim.cli.model.manage", "Show or change the model's settings and limits."),
    ),
    "Items and users": (
        Entry("hide", "sim.cli.model.manage", "Keep items out of all rankings."),
        Entry("unhide", "sim.cli.model.manage", "Let hidden items be ranked again."),
        Entry("delete", "sim.cli.model.manage", "Remove items from all versions."),
        Entry("forget", "sim.cli.model.manage", "Remove users from all versions, and from the disks."),
    ),
    "Files": (
        Entry("import", "sim.cli.model.import_table", "Train the model with a table of interactions."),
        Entry("export", "sim.cli.model.export", "Write users, items and their factors to files."),
        Entry("load", "sim.cli.model.manage", "Load factors that were exported or trained elsewhere."),
        Entry("evaluate", "sim.cli.model.evaluate", "Measure how well the model predicts your own data."),
    ),
}
