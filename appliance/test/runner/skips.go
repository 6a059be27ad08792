package main

import "regexp"

// excusedSkip matches the reasons for which a test may skip under make. The reason names the make target that does
// run the test, or what the machine's kernel or processor lacks, or says that the test is another one's part or is
// run by hand. Make installs the tools and runs as root, so any other skip would hide a test that did not run.
var excusedSkip = regexp.MustCompile(
	`\bmake (suite NAME=[a-z-]+|check|direct|beneath|openapi)\b|^this (kernel|machine) |^a part of |^by hand: `)
