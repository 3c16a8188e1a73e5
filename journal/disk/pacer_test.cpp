// SPDX-License-Identifier: Apache-2.0
#include "journal/disk/pacer.hpp"

#include <doctest/doctest.h>

namespace lockstep::pacer_test {

constexpr std::size_t segment_bytes = 64 << 20;

TEST_CASE("a background task pauses only while it is ahead of an active journal") {
  Pacer pacer;
  pacer.start();
  static_cast<void>(pacer.next(segment_bytes));
  pacer.set_journal_bytes(4096);
  CHECK(pacer.next(segment_bytes).pauses);
  SUBCASE("the journal is idle") {
    for (int i = 0; i < 10; ++i) static_cast<void>(pacer.next(segment_bytes));
  }
  SUBCASE("the journal is ahead") {
    pacer.set_journal_bytes(1 << 20);
  }
  const Pacer::Step step = pacer.next(segment_bytes);
  CHECK(!step.pauses);
  CHECK(step.bytes == 64 << 10);
}

TEST_CASE("a background task makes large requests when it is urgent or far behind") {
  Pacer pacer;
  pacer.set_journal_bytes(16 << 20);
  CHECK(pacer.next(segment_bytes).bytes == 1 << 20);
  pacer.start();
  CHECK(pacer.next(segment_bytes).bytes == 64 << 10);
  pacer.set_mode(Pacer::Mode::urgent);
  CHECK(pacer.next(segment_bytes).bytes == 1 << 20);
}

}  // namespace lockstep::pacer_test
