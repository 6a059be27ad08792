// Package health finds the cluster's problems. `lunarctl status` and the console show them, and
// package alerts sends them. A problem has the same key on every node.
package health
