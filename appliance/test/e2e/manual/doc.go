// Package manual tests the README and the pages in appliance/docs. It checks their links, make
// targets, lunarctl command lines, configuration examples and length. With LUNAR_LONG=1 (make suite NAME=manual)
// it also runs each page's commands, in order, against real nodes, and compares the shape of what they
// print with what the page shows. LUNAR_UPDATE=1 rewrites the outputs that differ or are empty.
//
// The reference's lists of configuration keys, limits, metrics and problems are generated from their declarations.
// A test fails when a list is stale, and `make reference` rewrites the text between the page's markers.
//
// # Adding a limit
//
// Reach and exceed the real value with `internal/limittest`. Name the constant and that test in `limitTables`
// (`appliance/test/e2e/manual`). Count refusals that no administrator would see in `appliance/daemon/bounds.go`.
//
// # Adding an example
//
// `make suite NAME=manual` runs indented blocks. With `LUNAR_UPDATE=1`, it fills an empty fenced `output` block below
// the commands; later runs compare everything except values. Older releases belong in releases.md, and measurements in
// figures.md.
package manual
