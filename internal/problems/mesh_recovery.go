package problems

var meshRecoveryProblems = []Entry{}
