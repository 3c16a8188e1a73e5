// SPDX-License-Identifier: Apache-2.0
// The program that wrote the golden data directories. It uses each container, timers, calls, random numbers and a
// stream, because their layout and behaviour are part of the stored state.
//
// Do not change its state, messages or behaviour. To cover a new feature, add another program.
#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include <chrono>
#include <cstdint>
#include <stdexcept>

#include "depot_bfbs_generated.h"
#include "depot_generated.h"

namespace depot {

struct Registry {
  static constexpr auto name = "depot.Registry";
  using Accepts = lockstep::Accepts<>;
  using Receives = lockstep::Receives<Register>;
  using Schema = StoreBinarySchema;

  std::int32_t total = 0;

  void on(const Register& m, lockstep::Context& cx) { cx.answer<Receipt>(total += m.count()); }
};

struct Crate {
  std::uint32_t item = 0;
  std::int32_t count = 0;
};

struct Depot {
  static constexpr auto name = "depot.Depot";
  using Accepts = lockstep::Accepts<Store, Take, Fail, Audit>;
  using Receives = lockstep::Receives<Remind, Tick>;
  using Calls = lockstep::Calls<lockstep::Call<Register, Receipt>>;
  using PublicStreams = lockstep::PublicStreams<"arrivals">;
  using Schema = StoreBinarySchema;

  lockstep::Map<std::uint32_t, lockstep::Handle<Crate>> index;
  lockstep::Pool<Crate> crates;
  lockstep::HashMap<lockstep::String, std::int64_t> by_label;
  lockstep::Vector<std::int32_t> history;
  lockstep::Ring<std::int32_t> recent;
  lockstep::Optional<lockstep::String> last_label;
  lockstep::Array<std::int32_t, 2> by_grade;
  lockstep::Fixed<2> worth;
  std::uint64_t lottery = 0;
  std::int32_t total = 0, receipts = 0, reminders = 0, ticks = 0;
  lockstep::Stream<16 << 10, Stored> arrivals;

  void start(lockstep::Context& cx) { cx.every<Tick>(std::chrono::days(7)); }

  void on(const Store& m, lockstep::Context& cx) {
    if (m.label() == nullptr || index.contains(m.item())) throw std::invalid_argument("item");
    index[m.item()] = crates.insert({m.item(), m.count()});
    by_label[lockstep::String(m.label()->string_view())] += m.count();
    last_label.emplace(m.label()->string_view());
    history.push_back(m.count());
    recent.push_back(m.count());
    if (recent.size() > 5) recent.pop_front();
    by_grade[static_cast<std::size_t>(m.grade())] += m.count();
    worth += lockstep::Fixed<2>::of_units(25) * m.count();
    lottery ^= cx.random();
    total += m.count();
    cx.publish<Stored>(arrivals, m.item(), m.count());
    cx.after<Remind>(std::chrono::days(1), m.count());
    cx.call<Register>(lockstep::ref<Registry>(0), m.count());
    cx.reply<Stock>(static_cast<std::int32_t>(index.size()), total);
  }

  void on(const Take& m, lockstep::Context& cx) {
    const lockstep::Handle<Crate> crate = index.at(m.item());
    total -= crates[crate].count;
    crates.erase(crate);
    index.erase(m.item());
    cx.reply<Stock>(static_cast<std::int32_t>(index.size()), total);
  }

  void on(const Fail&, lockstep::Context&) {
    history.clear();
    throw std::runtime_error("rolled back");
  }

  void answered(const Register&, const Receipt& receipt, lockstep::Context&) { receipts = receipt.total(); }
  void failed(const Register&, lockstep::TrapKind, lockstep::Context&) { receipts = -1; }
  void on(const Remind& m, lockstep::Context&) { reminders += m.weight(); }
  void on(const Tick&, lockstep::Context&) { ++ticks; }

  void on(const Audit&, lockstep::Query& q) const {
    std::int32_t in_labels = 0, in_history = 0, in_recent = 0, in_crates = 0;
    for (auto&& [label, count] : by_label) in_labels += static_cast<std::int32_t>(count);
    for (const std::int32_t count : history) in_history += count;
    for (const std::int32_t count : recent) in_recent += count;
    for (auto&& [item, crate] : index) in_crates += crates[crate].count;
    q.reply<Report>(static_cast<std::int32_t>(index.size()), total, in_labels, in_history, in_recent, in_crates,
                    by_grade[1], last_label->view(), worth.to_string(), receipts, reminders, ticks, lottery);
  }
};

}  // namespace depot

int main(int argc, char** argv) {
  return lockstep::run<depot::Depot, depot::Registry>(argc, argv);
}
