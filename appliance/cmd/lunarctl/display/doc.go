// Package display draws lunarctl's output for people: tables that fit the terminal, the colours of
// states, and the changing views of `top` and `trace`. It knows neither flags nor JSON.
package display
