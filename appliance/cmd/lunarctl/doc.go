// Command lunarctl manages a Lunar node through the unix socket of its lunard.
//
// Exit codes: 0 ok, 1 refused or failed, 2 wrong usage, 3 node not reachable. Tables and JSON go to
// standard output, everything else to standard error.
//
// # Where things are
//
// `lunarctl NOUN VERB` is a method of the type NOUNCommands in NOUN.go or NOUN_*.go. The method is
// called VERB, or VERBCommand if it also declares flags. A verb's declaration has its usage, example and
// completions. The type's method command lists the verbs, and cli.root lists the nouns. All nouns share:
//
//	cli.go                global flags, the API client, errors and exit codes
//	print.go, display/    tables, "Key: value" lines and JSON, with users' text escaped
//	flag_values.go        one grammar for the numbers, durations and times in flags
//	list_scope.go         lists of a volume, a folder or an image
//	progress.go           the progress line of long operations
//	idempotent.go         when a repeated command succeeds
//	usage.go, help/       argument checks, suggestions and the layout of the help
//	complete.go           shell completion, and the names that several nouns complete
//	testdata/*.txtar      expected output, against a fake node
//
// CONTRIBUTING.md says how to add a command, a flag or a column.
package main
