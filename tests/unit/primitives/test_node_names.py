"""Which texts can name a node, and how a named node is shown."""

from dataclasses import replace
from email.header import decode_header

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dds.client.alerts.channels import Alert, _ntfy_headers
from dds.primitives.errors import ConfigError, InputError
from dds.primitives.ids import id_text, short_id
from dds.primitives.node_names import checked_name, is_name, is_same_name, node_label
from dds.primitives.text import printable
from dds.storage.homes.home import NodeConfig, load_node_config, write_node_config
from dds.storage.homes.known_names import FILE_NAME, NAMES_KEPT_MAX, load_names, save_names

NODE = bytes(range(32))


@pytest.mark.parametrize(
    "name",
    ["Zoë's attic", "李", "node-03", "2nd floor", "Wohnzimmerschrank", "हिन्दी", "خانه\u200cها", "שלום", "a.b_c", "李" * 32],
)
def test_names_of_any_script_are_kept(name):
    assert checked_name(name) == name
    assert node_label(NODE, name) == f'{short_id(NODE)} "{name}"'
    assert node_label(NODE, name, 3) == f'node 3 ({short_id(NODE)}) "{name}"'


@pytest.mark.parametrize(
    "text",
    [
        *("a\x1b[31m", "a\nb", "a\tb", "a\x85", "a\u202eb", "a\u2066b", "a\u200bb", "a\udcff", "\u3164", "a \u200d"),
        *("<b>", 'a" (b', "a'' b", "a\u02ba", "a`b", "a\\b", "$(a)", "@all", "{{a}}", "-rf", "a" + "\u0338" * 5, "李" * 33),
        *("3", "\uff13", "\u0663", "3.", "node 3", "Node  3", "\uff4eode 3"),
        *(short_id(NODE), short_id(NODE).upper(), "K3j2h4k5j6h7", f"is {short_id(NODE)}", "abcdefghijkl", id_text(NODE)),
    ],
    ids=ascii,
)
def test_what_could_steer_or_pass_for_another_node_is_refused_and_never_shown(text):
    with pytest.raises(InputError, match="cannot be a node's name") as raised:
        checked_name(text)
    assert raised.value.message.isprintable()
    assert node_label(NODE, text) == short_id(NODE)


def test_a_typed_name_is_tidied_and_compared_as_people_would():
    assert checked_name("  Zoe\u0308   B ") == "Zoë B"
    assert checked_name(" ") == "" and not is_name("") and not is_name(" a")
    assert is_same_name("zoe\u0308's ATTIC", "Zoë\u2019s attic") and not is_same_name("Zoe", "Zoë")


@given(st.text(st.characters(exclude_categories=("Cn", "Co")), max_size=6))
def test_an_accepted_name_is_accepted_by_readers_and_needs_no_escaping(text):
    try:
        name = checked_name(text)
    except InputError:
        return
    assert not name or is_name(name)
    assert printable(name) == name and not set(name) & set('"<>&\\`(){}')


def test_an_alert_names_its_node_in_a_header_of_ascii():
    alert = Alert("test", "test", "", "", None, id_text(NODE), "home", 0, "李")
    assert alert.title == f'DDS node {short_id(NODE)} "李" on home: test'
    assert decode_header(_ntfy_headers(alert, set())["X-Title"]) == [(alert.title.encode(), "utf-8")]
    assert _ntfy_headers(plain := replace(alert, node_name="attic"), set())["X-Title"] == plain.title


def test_node_toml_keeps_a_name_and_refuses_a_bad_one(tmp_path):
    write_node_config(path := tmp_path / "node.toml", NodeConfig("node", "home", public_name="Zoë's 李"))
    assert load_node_config(path).public_name == "Zoë's 李"
    path.write_text('name = "node"\nnetwork = "home"\npublic_name = "node 3"\n')
    with pytest.raises(ConfigError, match="public_name"):
        load_node_config(path)


def test_saved_names_follow_the_ledger_are_bounded_and_survive_damage(tmp_path):
    save_names(tmp_path, {NODE: ""})
    assert not (tmp_path / FILE_NAME).exists()
    save_names(tmp_path, {NODE: "attic", bytes(32): "cellar"})
    save_names(tmp_path, {NODE: ""})
    assert load_names(tmp_path) == {bytes(32): "cellar"}
    save_names(tmp_path, {each.to_bytes(32): "\U00020000" * 32 for each in range(2 * NAMES_KEPT_MAX)})
    assert len(load_names(tmp_path)) == NAMES_KEPT_MAX
    (tmp_path / FILE_NAME).write_bytes(b"\xc1")
    assert load_names(tmp_path) == {}
    save_names(tmp_path / "missing", {NODE: "attic"})
