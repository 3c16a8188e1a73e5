// SPDX-License-Identifier: Apache-2.0
#include "journal/format/log_base.hpp"

#include <doctest/doctest.h>

#include <cstring>

using namespace lockstep;

TEST_CASE("what a hard state says of a log's begin is read as it was put") {
  HardState state;
  CHECK_FALSE(log_base_of(state).value());
  const LogBase base{70, 3, 12, {std::byte{1}, std::byte{2}, std::byte{3}}};
  put_log_base(base, state);
  CHECK(log_base_of(state).value() == base);
  // The place of each value is what other versions read.
  std::uint64_t word = 0;
  std::memcpy(&word, state.config, sizeof word);
  CHECK(word == 70);
  std::memcpy(&word, state.config + 8, sizeof word);
  CHECK(word == 3);
  CHECK(state.config[18] == 3);
  CHECK((state.config_index == 12 && state.config_bytes == 19));

  const LogBase shorter{71, 3, 12, {std::byte{9}}};
  put_log_base(shorter, state);
  CHECK(log_base_of(state).value() == shorter);
  CHECK(state.config[17] == 0);
}

TEST_CASE("a log's begin that makes no sense is refused") {
  const auto spoilt = [](auto spoil) {
    HardState state;
    put_log_base({70, 3, 12, std::vector<std::byte>(5)}, state);
    spoil(state);
    return log_base_of(state);
  };
  CHECK(spoilt([](HardState&) {}));
  CHECK_FALSE(spoilt([](HardState& state) { state.config_bytes = 15; }));
  CHECK_FALSE(spoilt([](HardState& state) { state.config_bytes = sizeof state.config + 1; }));
  CHECK_FALSE(spoilt([](HardState& state) { state.config_index = 71; }));
  CHECK_FALSE(spoilt([](HardState& state) { state.config_index = 0; }));
  CHECK_FALSE(spoilt([](HardState& state) { state.config[0] = 0; }));
  CHECK_FALSE(spoilt([](HardState& state) { state.config[8] = 0; }));
}
