// Package manual tests the README and the pages in appliance/docs. It checks their links, make
// targets, lunarctl command lines, configuration examples and length. With LUNAR_LONG=1 (make suite NAME=manual)
// it also runs each page's commands, in order, against real nodes, and compares the shape of what they
// print with what the page shows. LUNAR_UPDATE=1 rewrites the outputs that differ or are empty.
//
// The reference's lists of configuration keys, limits, metrics and problems are generated from their declarations.
// A test fails when a list is stale, and `make reference` rewrites the text between the page's markers.
package manual
