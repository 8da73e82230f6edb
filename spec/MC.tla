--------------------------------- MODULE MC ---------------------------------
(* Definitions for TLC: symmetry sets, and restrictions on which node      *)
(* campaigns in which term, which make long behaviours checkable.          *)
EXTENDS Replication, TLC

CONSTANTS one, two, three, four, five

Symmetry == Permutations(Node)

(* "3 in turn": nodes one and two campaign in alternating terms.           *)
TurnStand(n, t) == n = (IF t % 2 = 1 THEN one ELSE two)

(* "5": node one campaigns in term 1, nodes two and three in term 2, and   *)
(* node four loses data.                                                   *)
FewStand(n, t) == IF t = 1 THEN n = one ELSE n \in {two, three}
FewLose(n) == n = four
FewSymmetry == Permutations({two, three})
=============================================================================
