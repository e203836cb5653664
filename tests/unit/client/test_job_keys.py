"""No link opens other content than its own unless the owner has asked for that."""

import pytest

from dds.client.results import PutOptions
from dds.client.write.job_keys import JobKeys
from dds.content.private import Keys
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.put_jobs import JobKey

KEYS = Keys(bytes(32))
ONE, TWO = KEYS.salt_for(b"one"), KEYS.salt_for(b"two")


@pytest.fixture
def begin(tmp_path):
    def begin(fingerprint, interrupted=None, **options):
        keys = JobKeys(catalog.jobs, KEYS, "/photos", PutOptions(**options), interrupted.key if interrupted else JobKey())
        keys.choose(fingerprint, b"", lambda salt: salt + fingerprint)
        return keys

    with Catalog(tmp_path / "catalog") as catalog:
        yield begin


def test_a_key_whose_link_was_shown_encrypts_no_other_version(begin):
    begin(ONE).finish()
    again = begin(ONE)
    assert again.key.salt == ONE and not again.covers(TWO)
    assert begin(TWO, again).key.salt == TWO


def test_a_source_that_has_changed_takes_over_the_key(begin):
    assert begin(TWO, begin(ONE)).finish()
    assert begin(TWO).key.salt == ONE
    assert begin(ONE).key.salt not in (ONE, TWO)


def test_a_job_that_has_changed_and_never_finishes_leaves_its_key_to_nobody(begin):
    assert begin(ONE).admits_change()
    again = begin(ONE)
    assert again.key.salt != ONE and again.covers(TWO)


def test_a_change_that_was_undone_is_reported_once(begin):
    assert begin(ONE, begin(TWO, begin(ONE))).finish()
    assert not begin(ONE).finish()


def test_what_a_repetition_excludes_is_under_another_key(begin):
    assert begin(TWO, begin(ONE), exclude=("secret",)).key.salt == TWO
