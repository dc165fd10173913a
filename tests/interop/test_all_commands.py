"""Each command of the real tool is either one of ours, or says why it is left out."""
import re
from xml.etree import ElementTree

import click
from support.commands import refusal

from kudu_storage.cli.left_out import LEFT_OUT
from kudu_storage.cli.main import root


def actions_below(mode, path=()):
    for inner in mode.findall("mode"):
        yield from actions_below(inner, (*path, inner.findtext("name")))
    for action in mode.findall("action"):
        yield *path, action.findtext("name")


def find(words):
    command = root
    for word in words:
        command = command.get_command(click.Context(command), word) if isinstance(command, click.Group) else None
    return command


def test_each_command_of_the_real_tool_is_implemented_or_explained(kudu):
    actions = list(actions_below(ElementTree.fromstring(kudu.run("--helpxml").stdout)))
    assert len(actions) == 111
    explained = set()
    for words in actions:
        if (command := find(words)) is not None:
            assert command.callback is not None and not isinstance(command, click.Group), words
            continue
        for arguments in (("an argument", "-a_flag"), ("--help",)):
            said = re.fullmatch(r"Not implemented: `(.+?)` is left out on purpose, because .+\ntry: .+\n",
                                refusal(*words, *arguments))
            assert said and " ".join(words).startswith(said[1]), words
            explained.add(said[1])
    assert explained == LEFT_OUT.keys()


def test_the_commands_that_the_explanations_recommend_exist():
    for _, advice in LEFT_OUT.values():
        for command in re.findall(r"`kudu-storage ([a-z_ ]+)", advice):
            assert find(command.split()) is not None, command
