"""What a `System` of your own can build on. `Valkey` and `Postgres` need the client libraries of the extra `systems`."""

from ridethrough._packages import require

require("sim")

lazy from sim.systems.postgres import Postgres
lazy from sim.systems.system import TIMEOUT_S, Command, version_of
lazy from sim.systems.valkey import Valkey, server_program

__all__ = ["TIMEOUT_S", "Command", "Postgres", "Valkey", "server_program", "version_of"]
