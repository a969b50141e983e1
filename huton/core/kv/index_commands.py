"""The commands that create, build and drop an index."""

from __future__ import annotations

from huton.core.kv.bucket_writer import BucketWriter
from huton.core.kv.declarations import LogCommand
from huton.core.kv.expiry import sweep
from huton.core.kv.field_types import BucketName
from huton.core.kv.indexes.state import INDEXES_SINCE, Definition, unfinished_builds
from huton.core.kv.results import ChangeResult, DeleteResult
from huton.core.statemachine import ApplyContext, StateWriter


class CreateIndex(LogCommand, frozen=True, tag=81):
    """Create an index unless it exists. The command indexes only a few keys, and ``BuildStep`` commands do the rest."""

    bucket: BucketName
    definition: Definition

    since = INDEXES_SINCE

    def execute(self, context: ApplyContext, state: StateWriter) -> ChangeResult:
        bucket = BucketWriter(context, self.bucket, state)
        if is_new := bucket.open_indexes().create(self.definition):
            bucket.build_index()
        bucket.close()
        return ChangeResult(is_new)


class DropIndex(LogCommand, frozen=True, tag=82):
    """Delete an index if it exists. ``Sweep`` commands delete its entries."""

    bucket: BucketName
    definition: Definition

    since = INDEXES_SINCE
    frees_space = True

    def execute(self, context: ApplyContext, state: StateWriter) -> ChangeResult:
        bucket = BucketWriter(context, self.bucket, state)
        existed = bucket.open_indexes().drop(self.definition)
        bucket.close()
        return ChangeResult(existed)


class BuildStep(LogCommand, frozen=True, tag=83):
    """Do a ``Sweep``, and index the next keys of an unfinished build, or fail that build if *is_out_of_space*."""

    is_out_of_space: bool = False

    since = INDEXES_SINCE

    @property
    def frees_space(self) -> bool:
        return self.is_out_of_space

    def execute(self, context: ApplyContext, state: StateWriter) -> DeleteResult:
        count = sweep(context, state)
        for name in unfinished_builds(state)[:1]:
            bucket = BucketWriter(context, name, state)
            bucket.build_index(is_out_of_space=self.is_out_of_space)
            bucket.close()
        return DeleteResult(count)
