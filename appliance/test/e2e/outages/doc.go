// Package outages tests faults that hit a whole server room at once, on nodes with kernels of their own and the
// product's default timings.
package outages
