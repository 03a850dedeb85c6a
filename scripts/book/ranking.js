// Weights search results by their part of the manual. Otherwise the many short sections of the reference
// and the internals outrank the handbook. mdBook has no setting for this.
(() => {
  const weights = { handbook: 3, internals: 0.4, project: 0.4 };
  const search = elasticlunr.Index.prototype.search;
  elasticlunr.Index.prototype.search = function (...query) {
    const results = search.apply(this, query);
    for (const result of results) {
      result.score *= weights[window.search.doc_urls[result.ref].split("/")[0]] ?? 1;
    }
    return results.sort((a, b) => b.score - a.score);
  };
})();
