// Package pathmtu finds MTU black holes: paths that carry heartbeats but silently drop full-size
// packets, as a switch without jumbo frames does. It is a pure state machine without clock,
// goroutine or I/O.
//
// A Prober sends an unfragmentable probe of the full size every two heartbeat intervals, and the
// peer's daemon answers with a packet of the same size. A missing answer proves nothing by itself,
// because the path may be down or the daemon stalled. The Prober then sends four times as often,
// and follows each full-size probe with a small control probe. The path is Blocked when four control
// probes are answered and no full-size one is. It passes again after five full-size answers in a
// row. Each relapse doubles that number, up to 160, and 1500 answers without a relapse reset it.
//
// While a path is Blocked, a binary search finds the largest size that passes. The search repeats,
// since that size can change.
//
// # The caller's duties
//
// Call Next at least twice per interval and send its probes in order. Authenticate answers before
// passing them to Answer. Make a new Prober when the size changes, and call it from one goroutine at
// a time.
package pathmtu
