// Package move plans, queues, lists and cancels the moves of images between volumes (`lunarctl image move`,
// `lunarctl volume drain`). It copies nothing: it adds a records.Move, which the source's coordinator carries out.
//
// survey.go reads the cluster once for a command. From that alone the files plan*.go say what a move would do,
// as notes. A plan is advice at one instant, so whatever could lose data is checked again at the swap.
//
// # The plan
//
// The size estimate omits unmeasured snapshots and blocks shared only between snapshots. Snapshots of a deleted image
// of the same name count in the plan, but stay behind. Schedules are checked only when the move is queued.
//
// # Drains
//
// A drain neither moves nor counts snapshots with damaged inodes. Canceling a drain also clears the warnings of failed
// moves, except lost moves.
package move
