package problems

var inputProblems = []Entry{}
