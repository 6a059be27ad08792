// Package sitetext has the messages about paired sites on which several packages must agree.
package sitetext

import (
	"fmt"
	"strings"
)

const noAnswer = " does not answer"

// NoAnswer says that a site cannot be reached, and what happened at its addresses.
func NoAnswer(site string, failures []string) string {
	return fmt.Sprintf("site %s%s (%s)", site, noAnswer, strings.Join(failures, "; "))
}

// WithoutAddresses ends a text before the failures of a NoAnswer in it. A site chooses its addresses, so it could
// explore this cluster's network if it were told what happened there.
func WithoutAddresses(text string) string {
	if before, _, found := strings.Cut(text, noAnswer+" ("); found {
		return before + noAnswer
	}
	return text
}

// Inheritance warns that replicas belong to a site's name, and so to whichever cluster is paired under it.
func Inheritance(site string, replicas []string) string {
	return fmt.Sprintf("the cluster that is paired as %[1]s inherits that name's replicas, with their images and "+
		"CHAP secrets: %[2]s. To prevent this: lunarctl site remove "+
		"%[1]s --force", site, strings.Join(replicas, ", "))
}
