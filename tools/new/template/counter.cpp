#include "counter.hpp"

namespace project_name {

void Counter::on(const Add& m, lockstep::Context& cx) {
  total += m.amount();
  added += m.amount();
  cx.reply<Total>({.value = total});
}

void Counter::on(const Get&, lockstep::Query& q) const {
  q.reply<Total>({.value = total});
}

// Tests and `explore` check these conditions after each handler. A node never does.
void Counter::invariants(lockstep::Invariants& check) const {
  check("the total is at most what was added", total <= added, "{} > {}", total, added);
}

}  // namespace project_name
