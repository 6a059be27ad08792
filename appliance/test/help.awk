# Prints a makefile's targets that have a "## text", within 80 columns.
/^[a-z0-9-]+:.*## / {
	name = substr($0, 1, index($0, ":") - 1)
	line = sprintf("  %-18s", "make " name)
	n = split(substr($0, index($0, "## ") + 3), words, " ")
	for (i = 1; i <= n; i++) {
		if (length(line " " words[i]) > 80) {
			print line
			line = sprintf("%20s", "")
		}
		line = line " " words[i]
	}
	print line
}
