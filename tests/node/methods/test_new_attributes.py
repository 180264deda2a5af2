"""A class may get new attributes, although the stored state lacks them."""

import pytest
from changed_machines import Hall, HallWithQueue

from node.methods.machine import MethodMachine
from ridethrough import CommandFailed, StateMachine, command, decode_result, encode_call, query


class Greeter(Hall):
    def __init__(self):
        super().__init__()
        self.greeting = "hello"

    @command
    def greet(self, names):
        self.guests.append(names.pop())
        return self.greeting

    @query
    def preview(self):
        return self.greeting


class Ticket(StateMachine):
    def __init__(self):
        self.ticket = "valid"

    @command
    def use(self):
        del self.ticket


class TicketByName(Ticket):
    def use(self):
        delattr(self, "".join("ticket"))


def after_a_hall(declared: type[Hall]) -> MethodMachine:
    machine = MethodMachine(declared())
    machine.restore(MethodMachine(Hall()).snapshot())
    return machine


def call(machine: MethodMachine, name: str, *args: object) -> object:
    return decode_result(machine.apply([encode_call(name, *args)])[0])


def test_a_command_that_does_not_use_the_new_attribute_leaves_the_bytes_of_the_earlier_class():
    earlier, later = MethodMachine(Hall()), after_a_hall(HallWithQueue)

    for machine in (earlier, later):
        call(machine, "book", "anna")

    assert later.snapshot() == earlier.snapshot()


def test_a_command_takes_effect_once_although_it_met_the_new_attribute_only_at_its_end():
    machine = after_a_hall(Greeter)

    result = call(machine, "greet", ["anna", "ben"])

    assert result == "hello"
    assert machine.instance().guests == ["ben"]


def test_a_query_sees_the_starting_value_and_changes_nothing():
    machine = after_a_hall(Greeter)
    before = machine.digest()

    assert decode_result(machine.query(encode_call("preview"))) == "hello"
    assert machine.digest() == before


@pytest.mark.parametrize("declared", [Ticket, TicketByName])
def test_an_attribute_that_a_command_has_deleted_does_not_come_back(declared):
    machine = MethodMachine(declared())
    call(machine, "use")

    with pytest.raises(CommandFailed, match="AttributeError"):
        call(machine, "use")
