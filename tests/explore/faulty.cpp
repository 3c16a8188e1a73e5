// SPDX-License-Identifier: Apache-2.0
/// Fails in each way that `explore` detects without an invariant.
#undef NDEBUG
#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include <cassert>
#include <csignal>
#include <ctime>
#include <stdexcept>

#include "faulty_generated.h"
#include "planted.hpp"

namespace faulty {

std::uint64_t pokes = 0;

constexpr std::uint64_t checksum_of(std::uint64_t value) {
  return (value + 12345) * 0x9E3779B97F4A7C15U;
}

struct Faulty {
  static constexpr auto name = "Faulty";
  using Accepts = lockstep::Accepts<Poke, Signed>;
  using Receives = lockstep::Receives<Echo, Ask, Lapse>;
  using Sends = lockstep::Sends<Echo, Lapse>;
  using Calls = lockstep::Calls<lockstep::Call<Ask, Answer>>;

  std::uint64_t value = 0;
  lockstep::Map<std::uint32_t, std::uint64_t> deposits;

  void start(lockstep::Context&) {
    if (has_bug("unreachable")) throw std::runtime_error("closed");
  }

  void on(const Poke& m, lockstep::Context& cx) {
    const auto self = lockstep::ref<Faulty>(cx.self().key);
    cx.call<Ask>(self, m.value());
    cx.send<Echo>(self);
    if (has_bug("lost_send")) {
      cx.send<Lapse>(self, m.value());
    } else {
      cx.after<Lapse>(std::chrono::seconds(1), m.value());
    }
    if (m.value() != 2) return;
    if (has_bug("crash")) std::raise(SIGBUS);
    if (has_bug("abort")) std::abort();
    if (has_bug("clock")) value = static_cast<std::uint64_t>(std::time(nullptr));
    if (has_bug("global")) value = ++pokes;
    if (has_bug("erased")) {
      const std::uint64_t& deposit = deposits[m.value()];
      deposits.erase(m.value());
      value = deposit;
    }
    for (volatile bool loops = has_bug("loop"); loops;) continue;
  }

  void on(const Signed& m, lockstep::Context&) {
    const bool is_valid = (m.checksum() ^ checksum_of(m.value())) * 0xBF58476D1CE4E5B9U >> 8U == 0;
    assert(!is_valid || !has_bug("checksum"));
  }

  void on(const Echo&, lockstep::Context& cx) {
    if (has_bug("echo")) cx.send<Echo>(lockstep::ref<Faulty>(cx.self().key));
  }

  void on(const Lapse& m, lockstep::Context&) {
    if (m.value() == 2 && (has_bug("lost_timer") || has_bug("lost_send"))) throw std::runtime_error("too late");
  }

  void on(const Ask&, lockstep::Context& cx) { cx.answer<Answer>(); }
  void answered(const Ask& m, const Answer&, lockstep::Context&) {
    if (m.value() == 2 && has_bug("stuck")) throw std::runtime_error("cannot finish");
  }
  void failed(const Ask&, lockstep::TrapKind, lockstep::Context&) {}
};

void generate(lockstep::Generator& g) {
  const std::uint64_t value = g.earlier_number("value").value_or(g.below(100));
  g.send<Signed>(lockstep::ref<Faulty>(1), {.value = value, .checksum = checksum_of(value)});
}

}  // namespace faulty

extern "C" int faulty_main(int argc, char** argv) {
  return lockstep::run<faulty::Faulty>(argc, argv, {.generate = faulty::generate});
}
