# Prints the Makefile's targets that have a "## text", in groups and within 80 columns.
function entry(name,    n, i, words, line) {
	line = sprintf("  make %-15s", name)
	n = split(text[name], words, " ")
	for (i = 1; i <= n; i++) {
		if (length(line " " words[i]) > 80) {
			print line
			line = sprintf("%22s", "")
		}
		line = line " " words[i]
	}
	print line
	shown[name] = 1
}

function group(title, pattern,    i) {
	print "\n" title
	for (i = 1; i <= count; i++)
		if (!(names[i] in shown) && names[i] ~ pattern)
			entry(names[i])
}

/^[a-z0-9-]+:.*## / {
	names[++count] = substr($0, 1, index($0, ":") - 1)
	text[names[count]] = substr($0, index($0, "## ") + 3)
}

END {
	print "To begin with"
	split("run build test deb image", first, " ")
	for (k = 1; k in first; k++)
		entry(first[k])
	group("This tree", "^(help|go|clean)$")
	group("Parts of make test", "^(generated|format|vet|lint|race|peer|direct|e2e|own-kernels|image-short)$")
	group("Demonstrations and measurements", "^(demo|bench.*|.*-pauses)$")
	group("Long tests", ".")
}
