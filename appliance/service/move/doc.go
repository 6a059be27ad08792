// Package move plans, queues, lists and cancels the moves of images between volumes (`lunarctl image move`,
// `lunarctl volume drain`). It copies nothing: it adds a records.Move, which the source's coordinator carries out.
//
// survey.go reads the cluster once for a command. From that alone the files plan*.go say what a move would do,
// as notes. A plan is advice at one instant, so whatever could lose data is checked again at the swap.
//
// The design is in appliance/docs/development/moves.md.
package move
