// Keeps what the user has chosen in the URL's fragment, such as `#pods?namespace=shop&sort=-restarts`.

export function current() {
  const [page, ...query] = location.hash.slice(1).split("?");
  return { page: page || "overview", options: Object.fromEntries(new URLSearchParams(query.join("?"))) };
}

export const option = (name) => current().options[name] ?? "";

export function link(page, options = {}) {
  const query = `${new URLSearchParams(Object.entries(options).filter(([, value]) => value))}`;
  return `#${page}${query && "?"}${query}`;
}

// Changes options of the current page without adding to the history, so that Back leaves the page.
export function choose(changes) {
  const { page, options } = current();
  history.replaceState(null, "", link(page, { ...options, ...changes }));
  dispatchEvent(new Event("redraw"));
}

// How many items of a list to show. `name` is the option that "Show more" raises.
export const limit = (name, standard) => Math.max(Math.floor(option(name)) || 0, standard);
