#!/bin/sh
# Prints the manual's configuration.md as the Markdown source of lunard.toml(5).
set -eu
cat <<END
lunard.toml 5 "" Lunar Lunar
============================

# NAME

lunard.toml - configuration of a Lunar storage node

# DESCRIPTION
END
# Comments are dropped, headings become sections, and the list of keys becomes a definition list.
sed -E '1d; /^<!--/d; s/^## (.*)/# \U\1/; s/^- (`[^`]*`): /\n\1\n: /; s/^  ([^ ])/\1/' \
	"$(dirname "$0")/../../appliance/docs/reference/configuration.md" | cat -s
printf '\n# SEE ALSO\n\n**lunard**(8), **lunarctl**(1)\n'
