"""`make mutate`: plants bugs in new lines, one by one, and reports those that no test finds.

1. It changes comparisons, arithmetic, `True` and `False`. It replaces each condition by a constant, and drops each
   operand of `and` and `or`. It deletes statements, `not`, and calls such as `abs` and `max`.
2. It collects up to eight files of tests for each source file. They have its name, import it, are in its folder, or
   changed in the same commits.
3. It runs them without a mutant, for half of the time at most, and records which lines each test runs.
4. For each mutant, it forks pytest and replaces the function's code in memory. No file changes, so a killed run leaves
   no mutant behind.
5. The fork runs the tests of the line, until one fails. Tests that have killed a mutant in this function come first,
   then fast and closely related ones. A test counts as hung after three seconds plus ten times its usual time.
6. A test counts as a killer only if it also passes alone, without a mutant.

The source file that has had the least time gets the next turn.

Code outside functions is not changed, because it has run before the fork. Processes that a test starts have no mutant.

The operator mutations come from mutmut, and coverage.py records the lines. Neither mutmut nor cosmic-ray is used whole.
mutmut 3.10's runner skips decorated functions such as properties, deletes no call, drops no operand of a condition, and
chooses tests by function, not by line. cosmic-ray 8.9 writes each mutant into the checkout, where a killed run leaves
it, and restarts pytest for each mutant.
"""
