// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor that diverges on request, for bisect_test.py. Most faults use a number from the environment variable SALT.

#include <chrono>
#include <cstdlib>
#include <stdexcept>
#include <string>

#include "issuer.hpp"

namespace cards {

inline std::int64_t salt() {
  const char* const text = std::getenv("SALT");
  return text == nullptr ? 0 : std::atoll(text);
}

struct Faults {
  static constexpr auto name = "cards.Faults";
  using Accepts = lockstep::Accepts<Fault, FlipBit, Locate>;
  using Receives = lockstep::Receives<Number>;
  using Sends = lockstep::Sends<Number>;

  std::int64_t plain = 0;
  lockstep::Vector<std::int64_t> values;
  lockstep::Map<std::int64_t, lockstep::String> notes;

  void on(const Fault& m, lockstep::Context& cx) {
    const std::string_view fault = m.name()->string_view();
    if (fault == "fill") values.resize(200'000);
    if (fault == "clock") plain = std::chrono::steady_clock::now().time_since_epoch().count();
    if (fault == "branch" && salt() != 0) plain += 7;
    if (fault == "reply") cx.reply<Number>(salt());
    if (fault == "send") cx.send<Number>(lockstep::ref<Faults>(2), salt());
    if (fault == "insert") notes[5] = "a note that needs a block of its own: " + std::to_string(salt());
    if (fault == "trap" && salt() != 0) throw std::runtime_error("SALT is set");
    if (fault == "write") values[1000] += 1;
    if (fault == "read") cx.reply<Number>(std::as_const(values)[1001]);
    for (std::uint32_t i = 0; fault == "sweep" && i < 50'000; ++i) values[i] = i == 40'009 ? salt() : 1;
  }
  void on(const Number& m, lockstep::Context&) { plain = m.value(); }

  /// Changes the memory of one node without the write barrier, as faulty hardware would.
  void on(const FlipBit& m, lockstep::Query& query) const {
    query.reply<Number>(const_cast<std::int64_t&>(values[m.index()]) ^= 64);
  }
  /// Returns the address of a value, so that a test can change it while the node is paused.
  void on(const Locate& m, lockstep::Query& query) const {
    query.reply<Number>(reinterpret_cast<std::intptr_t>(&values[m.index()]));
  }
};

}  // namespace cards
