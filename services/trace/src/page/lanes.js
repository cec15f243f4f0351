'use strict';
// The lines of the diagram from top to bottom: one for each replica, or for each of its roles.

const [LANE, TALL] = [17, 44]; // the least and the most height of a line
const GAP = 8; // between two replicas

// What belongs together: what comes from outside, the clients, each node's part in a group. What happens to a node as a
// whole is with the first of its groups.
class Lanes {
  constructor(trace) {
    this.trace = trace;
    const replicas = trace.places.filter((place) => place.group).sort((a, b) => number(b.group) - number(a.group));
    this.homes = new Map(replicas.map((place) => [place.node, place.group]));
    const known = trace.places.map((place, id) => ({ place, id, rank: this.rank(place) })).filter(({ place }) => place.name);
    this.ranked = known.sort((a, b) => {
      const differs = a.rank.findIndex((value, index) => value !== b.rank[index]);
      return differs < 0 ? 0 : a.rank[differs] - b.rank[differs];
    });
    this.apart = false;
  }

  groupOf(place) { return place.group || (this.homes.get(place.node) ?? ''); }

  rank(place) {
    const sort = place.node ? 2 : Number(place.name.startsWith('client'));
    return [sort, number(this.groupOf(place)), number(place.node), ROLES.indexOf(place.role), number(place.name)];
  }

  title(place) {
    if (place.node) return `${this.groupOf(place)} ${place.node}`;
    return place.name.startsWith('client') && !this.apart ? 'clients' : place.name;
  }

  // Arranges the places that are shown in a height, or in more if they need it. `y` is by place, -1 for none.
  arrange(isShown, height) {
    this.list = [];
    for (const { place, id } of this.ranked) {
      if (!isShown(place)) continue;
      const [title, last] = [this.title(place), this.list.at(-1)];
      const starts = last?.title !== title;
      if (!starts && !this.apart) last.ids.push(id);
      else this.list.push({ title, ids: [id], place, starts, isBlock: starts && place.node !== '' });
    }
    const blocks = this.list.filter((lane) => lane.isBlock).length;
    this.each = Math.floor(Math.max(LANE, Math.min((height - 12 - blocks * GAP) / Math.max(this.list.length, 1), TALL)));
    this.y = new Float64Array(this.trace.places.length).fill(-1);
    let y = 6;
    for (const lane of this.list) {
      if (lane.isBlock) y += GAP;
      lane.y = y + this.each / 2;
      lane.ids.forEach((id) => { this.y[id] = lane.y; });
      y += this.each;
    }
    this.height = y + 6;
  }

  at(y) { return this.list.find((lane) => Math.abs(lane.y - y) <= this.each / 2); }

  // The place whose state stands for a line's: a replica's, if there is one.
  foremost(lane) {
    const withState = lane.ids.filter((id) => this.trace.states.has(id));
    return withState.find((id) => this.trace.places[id].role === 'replica') ?? withState[0] ?? -1;
  }

  // What a replica's node is to its group after a row, in a word.
  standing(lane, row) {
    const leader = lane.ids.find((id) => this.trace.places[id].role === 'leader');
    const phase = leader === undefined ? '' : this.trace.stateAt(leader, row).now?.state.split('\n')[0].split('\t')[1] ?? '';
    return phase.split(/[ ,]/)[0];
  }
}
