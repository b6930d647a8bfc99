// Line icons on a 16 by 16 grid. Each status has its own shape, so that it can be recognized without its colour.

import { h } from "./dom.js";

const RING = "M8 1.75a6.25 6.25 0 1 0 0 12.5a6.25 6.25 0 1 0 0-12.5";
const PATHS = {
  good: `${RING}M5.3 8.2l1.9 1.9 3.5-3.9`,
  warn: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.01",
  bad: "M5.4 1.75h5.2l3.65 3.65v5.2l-3.65 3.65H5.4L1.75 10.6V5.4zM5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4",
  info: `${RING}M8 7.5V11M8 5v.01`,
  leader: "M2.5 12.5h11L14.5 5 11 7.5 8 3 5 7.5 1.5 5z",
  follower: "M8 4.5a3.5 3.5 0 1 0 0 7a3.5 3.5 0 1 0 0-7",
  cluster: "M8 1.5a2 2 0 1 0 0 4a2 2 0 1 0 0-4M3.2 10a2 2 0 1 0 0 4a2 2 0 1 0 0-4M12.8 10a2 2 0 1 0 0 4a2 2 0 1 0 0-4M7 5.3l-2.8 4.9M9 5.3l2.8 4.9M5.2 12h5.6",
  lock: "M3.5 7h9v6.5h-9zM5.5 7V5a2.5 2.5 0 0 1 5 0v2",
  key: "M4 1.75h5.5l3 3v9.5H4zM6.2 8h4M6.2 10.8h4",
  folder: "M1.75 3.5h4.5l1.5 1.75h6.5v7.5H1.75z",
  incident: "M1.5 8.5h3l2-5.5 3 10 2-4.5h3",
  clients: "M3 13.5v-5M8 13.5v-11M13 13.5v-8",
  service: "M2 2.5h12v4.5H2zM2 9h12v4.5H2zM4.5 4.75v.01M4.5 11.25v.01",
  clock: `${RING}M8 4.5V8l2.3 1.5`,
  search: "M7 2.5a4.5 4.5 0 1 0 0 9a4.5 4.5 0 1 0 0-9M10.3 10.3L14 14",
  chevron: "M6 4l4 4-4 4",
  up: "M8 12.5v-9M4.5 7L8 3.5 11.5 7",
  down: "M8 3.5v9M4.5 9L8 12.5 11.5 9",
  plus: "M8 3v10M3 8h10",
  theme: `${RING}M8 1.75v12.5M8 5.5l2.8-2.8M8 9l5-5M8 12.5l6-6`,
};

export function icon(name) {
  return h("svg.icon", { class: `icon-${name}`, viewBox: "0 0 16 16", "aria-hidden": true }, h("path", { d: PATHS[name] }));
}
