// Package chainhost gives package chain what it needs of the other parts: extent maps, the namespace lock, the cleanup,
// and copies of old data. It has no state of its own.
package chainhost
