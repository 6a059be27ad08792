// Package outages tests faults that hit all nodes at once. Each node has a kernel of its own and the product's default
// settings. LUNAR_LEASE sets a longer lease for a machine that does other work.
package outages
