# SPDX-License-Identifier: Apache-2.0
"""usage: header_filter.py HEADER

Doxygen's input filter. The comments of the headers have no Doxygen markup, so this adds it.
Removed code leaves blank lines, so that a warning names a line close to its cause."""

import re
import sys
from pathlib import Path

CODE_OR_PAGE_OR_MARKUP = re.compile(r"(`[^`]*`)|\bdocs/([\w/-]+)\.md(#[\w-]+)?|([<>@#%&\\])")
# At the start of a sentence, these words are rarely the classes of the same name. "%" prevents a link.
PLAIN_WORD = re.compile(r"(^|\. )(?=(?:Accepts|Calls?|Creates|Keys|Limits|Receives|Replies|Sends|Set)[ ,])")
COMMENT = r"^(?: *///.*\n)*"
# A block of lockstep::detail. A very short one may lack the closing comment, and is left to EXCLUDE_SYMBOLS.
DETAIL = re.compile(
    r"(?m)^namespace (lockstep::)?detail \{(?!(?:\n[^{\n]*)*\n\}$)((?s:.*?))^\}  // namespace \S*detail"
)
# The classes of lockstep::detail from which public classes inherit functions.
BASE_CLASS = re.compile(
    rf"(?m)({COMMENT}(?:template .*\n)?class (?:alignas\S+ )?(?:BasicMap|BasicSet|Conditions|Sequence) (?s:.*?)^}};)"
)
# Doxygen misreads these, or links to them although it does not show them. None is part of the API.
HIDDEN = [
    rf"{COMMENT}template <.*\n(struct|inline constexpr \S+) [\w:]+<.*\n(( .*)?\n)*(}};)?",  # Specializations of traits.
    rf"{COMMENT}( *template <.*\n)? *friend (class|struct) .*",
    r"^  LOCKSTEP_(DELETE_COPY|EXPLAIN_NAMED_FIELDS)\(.*",
    r"^ (private|protected):\n((  .*)?\n)*",
]


def blank(text):
    return "\n" * text.count("\n")


def keep_base_classes(match):
    """Replaces a block of lockstep::detail by its base classes."""
    parts = BASE_CLASS.split(match[2])
    parts[::2] = map(blank, parts[::2])
    kept = "".join(parts)
    return f"namespace lockstep {{{kept}}}" if match[1] else kept


def convert_c_comment(match):
    indent, code, comment = match.groups()
    marker = "///<" if code else "///"
    return indent + code + marker + re.sub(r"\n *\*", f"\n{marker}", comment)


def convert_word(match):
    code, page, anchor, markup = match.groups("")
    if page:
        return f'<a href="../{page}.html{anchor}">{page}</a>'
    return code or f"\\{markup}"


def convert_prose(match):
    """Links to the manual, and escapes the characters that Doxygen would read as commands or as HTML."""
    prose = CODE_OR_PAGE_OR_MARKUP.sub(convert_word, match[2])
    return match[1] + PLAIN_WORD.sub(r"\1%", prose)


def convert(header):
    text = re.sub(r".*SPDX-License-Identifier.*\n", "", header.read_text())
    for pattern in HIDDEN:
        text = re.sub(pattern, lambda match: blank(match[0]), text, flags=re.MULTILINE)
    text = DETAIL.sub(keep_base_classes, text).replace("public detail::", "public ")
    if header.suffix == ".h":
        text = re.sub(r"(?m)^( *)(.*?)/\*+<?((?s:.*?)) \*/", convert_c_comment, text)
    text = re.sub(r"(///<? )(?!    )(.*)", convert_prose, text)
    # The opening comment describes the file, and also the class after which the file is named.
    text = text.replace("\n///", "\n/// @file\n///", 1)
    name = header.stem.title().replace("_", "")
    declaration = rf"{COMMENT}(?:template .*\n)?(?:class|struct) (?:alignas\S+ )?{name} "
    return re.sub(
        rf"(?m)^\n(?={declaration})", f"/// @copybrief {header.name}\n///\n/// @copydetails {header.name}\n///\n", text
    )


if __name__ == "__main__":
    sys.stdout.write(convert(Path(sys.argv[1])))
