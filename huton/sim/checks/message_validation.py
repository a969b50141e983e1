"""Check that message validation never rejects a message from a correct member."""

from __future__ import annotations

from typing import TYPE_CHECKING

from huton.core.raft.effects import MessageRefused
from huton.core.raft.validation import COUNT_BITS
from huton.sim.base_check import Check

if TYPE_CHECKING:
    from huton.sim.model.member import SimMember


class ValidMessagesAccepted(Check):
    """A member accepts every peer message as valid, however late, unless memory corruption has altered the message."""

    name = "sound-heard"
    source = "huton/core/raft/validation.py"

    def on_invalid_message(self, member: SimMember, refusal: MessageRefused) -> None:
        if not refusal.number >> COUNT_BITS:
            raise self.violation(
                f"{member.name} rejects a valid message from {refusal.sender}: {refusal.reason} ({refusal.number})"
            )
