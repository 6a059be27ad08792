// Package manual tests the README and the pages in appliance/docs. It checks their links, make
// targets, lunarctl command lines and configuration keys. With LUNAR_LONG=1 (make suite NAME=manual) it
// also runs each page's commands, in order, against real nodes.
package manual
