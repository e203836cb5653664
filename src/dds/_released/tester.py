"""Released calls of the fault tester."""

from dds.harness.sim.tester.quotes import Quotes
from dds.harness.sim.tester.users import Users
from dds.harness.sim.tester.world import World


def quotes(self: Quotes, world: World) -> None:
    """A world knows its users only by the handler that they have registered."""
    owners = (getattr(each, "__self__", None) for each in world.on_kill)
    Quotes.__init__(self, next((each for each in owners if isinstance(each, Users)), None) or Users(world))
