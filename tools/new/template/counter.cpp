#include "counter.hpp"

namespace project_name {

void Counter::on(const Add& m, lockstep::Context& cx) {
  total += m.amount();
  cx.reply<Total>({.value = total});
}

void Counter::on(const Get&, lockstep::Query& q) const {
  q.reply<Total>({.value = total});
}

}  // namespace project_name
