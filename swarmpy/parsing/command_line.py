"""Splitting of a command string into arguments, following the Docker CLI's rules."""

from __future__ import annotations

from swarmpy.errors import invalid

_SPACES = " \t\r\n"


def split_command_line(text: str) -> tuple[str, ...]:
    r"""Split a command string into arguments.

    Quotes group words. Except in single quotes, a backslash escapes the next character: `"\$HOME"` is `$HOME`. A word
    that starts with `#` starts a comment, which runs to the end of the line.

    Raises:
        SwarmError: INVALID_ARGUMENT for an unclosed quote or a trailing backslash.
    """
    words: list[str] = []
    word: list[str] | None = None
    quote = ""
    characters = iter(text)
    for character in characters:
        if character == "\\" and quote != "'":
            following = next(characters, "")
            if not following:
                raise invalid("the command ends with a backslash: remove or escape the backslash")
            word = [*(word or ()), following]
        elif quote:
            if character == quote:
                quote = ""
            else:
                assert word is not None, "an opening quote starts a word"
                word.append(character)
        elif character in "'\"":
            quote, word = character, word or []
        elif character in _SPACES:
            if word is not None:
                words.append("".join(word))
            word = None
        elif character == "#" and word is None:
            while next(characters, "\n") != "\n":
                pass
        else:
            word = word or []
            word.append(character)
    if quote:
        raise invalid(f"the command has an unclosed {quote} quote: add the closing quote")
    return (*words, "".join(word)) if word is not None else tuple(words)
