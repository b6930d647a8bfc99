// Sphinx orders equal hits by their titles. This puts the guides before the reference, and the internals last.
// Sphinx needs all of its weights here. They are its defaults.
var Scorer = {
  score: ([page, , , , score]) => {
    if (/^(docs\/internals\/|bench\/|CHANGELOG|CONTRIBUTING)/.test(page)) return score - 4;
    return page.startsWith("docs/reference/") ? score - 1 : score;
  },
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
};
