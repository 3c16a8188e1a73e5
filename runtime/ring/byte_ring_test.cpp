// SPDX-License-Identifier: Apache-2.0
#include "runtime/ring/byte_ring.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <array>
#include <cstdint>
#include <deque>
#include <memory>
#include <random>
#include <thread>
#include <vector>

namespace lockstep::byte_ring_test {

std::byte content(std::uint64_t number, std::size_t offset) {
  return static_cast<std::byte>((number * 0x9e3779b97f4a7c15U >> 56) + offset);
}

void fill(std::span<std::byte> frame, std::uint64_t number) {
  for (std::size_t i = 0; i < frame.size(); ++i) frame[i] = content(number, i);
}

bool holds(std::span<const std::byte> frame, std::uint64_t number, std::size_t bytes) {
  if (frame.size() != bytes || reinterpret_cast<std::uintptr_t>(frame.data()) % 16 != 0) return false;
  for (std::size_t i = 0; i < bytes; ++i) {
    if (frame[i] != content(number, i)) return false;
  }
  return true;
}

/// Returns the deterministic length of frame `number`.
std::size_t length_of(std::uint64_t number, std::size_t max_bytes) {
  return 1 + (number * 0xd1342543de82ef95U >> 33) % max_bytes;
}

/// Maximum frame size in threaded tests. Small frames reduce context switches, which are slow on a loaded host.
constexpr std::size_t crossing_bytes = 240;

/// Sends frames [0, count) in batches of up to eight.
void produce_all(ByteRing& ring, std::uint64_t count) {
  for (std::uint64_t next = 0; next < count;) {
    for (int i = 0; i < 8 && next < count; ++i) {
      const auto frame = ring.claim(length_of(next, crossing_bytes));
      if (frame.empty()) {
        ring.publish();
        std::this_thread::yield();
        break;
      }
      fill(frame, next++);
    }
    ring.publish();
  }
}

bool consume_some(ByteRing& ring, std::uint64_t& expected) {
  bool right = true;
  for (int i = 0; i < 8; ++i) {
    const auto frame = ring.peek();
    if (frame.empty()) break;
    right &= holds(frame, expected, length_of(expected, crossing_bytes));
    ++expected;
    ring.release();
  }
  ring.flush();
  return right;
}

TEST_CASE("a ring carries frames larger than its capacity, at most two at a time") {
  ByteRing ring(64, 1000);
  CHECK(ring.claim(1001).empty());
  for (std::size_t bytes = 25; bytes <= 1000; bytes += 25) {
    for (const int fill : {1, 2}) std::memset(ring.claim(bytes).data(), fill, bytes);
    CHECK(ring.claim(bytes).empty());
    ring.publish();
    for (const std::byte fill : {std::byte{1}, std::byte{2}}) {
      CHECK(static_cast<std::size_t>(std::ranges::count(ring.peek(), fill)) == bytes);
      ring.release();
    }
    ring.flush();
  }
}

TEST_CASE("small byte rings match a deque under random operations") {
  for (std::size_t capacity = 32; capacity <= 1024; capacity *= 2) {
    CAPTURE(capacity);
    std::mt19937_64 random(capacity);
    ByteRing ring(capacity);
    std::deque<std::uint64_t> claimed;    // Not yet published.
    std::deque<std::uint64_t> published;  // Not yet released.
    std::uint64_t next = 0;
    for (int i = 0; i < 30'000; ++i) {
      switch (random() % 6) {
        case 0:
        case 1: {
          const auto frame = ring.claim(length_of(next, ring.max_frame_bytes()));
          if (frame.empty()) break;
          fill(frame, next);
          claimed.push_back(next++);
          break;
        }
        case 2:
          ring.publish();
          published.append_range(claimed);
          claimed.clear();
          break;
        case 3:
        case 4: {
          CHECK(ring.is_empty() == published.empty());
          const auto frame = ring.peek();
          REQUIRE(frame.empty() == published.empty());
          if (frame.empty()) break;
          REQUIRE(holds(frame, published.front(), length_of(published.front(), ring.max_frame_bytes())));
          CHECK(ring.peek().data() == frame.data());
          published.pop_front();
          ring.release();
          break;
        }
        default:
          ring.flush();
      }
    }
    CHECK(next > 1000);
  }
}

TEST_CASE("a maximum-size frame fits an empty ring at any offset and a larger frame is rejected") {
  for (std::size_t capacity = 32; capacity <= 4096; capacity *= 2) {
    ByteRing ring(capacity);
    CHECK(ring.max_frame_bytes() == capacity / 2 - 8);
    CHECK(ring.claim(ring.max_frame_bytes() + 1).empty());
    for (std::uint64_t i = 0; i < 200; ++i) {
      CAPTURE(capacity);
      CAPTURE(i);
      const std::size_t bytes = i % 2 == 0 ? length_of(i, ring.max_frame_bytes()) : ring.max_frame_bytes();
      const auto frame = ring.claim(bytes);
      REQUIRE(frame.size() == bytes);
      fill(frame, i);
      ring.publish();
      REQUIRE(holds(ring.peek(), i, bytes));
      ring.release();
      ring.flush();
    }
    CHECK(ring.is_empty());
  }
}

// Guards against a bug seen in Aeron's ring buffer (aeron_spsc_rb 1.47.3): wrapping around overwrote an unread record.
TEST_CASE("claim() leaves the ring unchanged if the frame must wrap around and does not fit") {
  ByteRing ring(256);
  const auto send = [&ring](std::size_t bytes, std::uint64_t number) {
    const auto frame = ring.claim(bytes);
    if (frame.empty()) return false;
    fill(frame, number);
    ring.publish();
    return true;
  };
  REQUIRE(send(72, 0));  // Occupies bytes [0, 80).
  REQUIRE(send(72, 1));  // Occupies bytes [80, 160).
  REQUIRE(send(40, 2));  // Occupies bytes [160, 208), leaving 48 at the end.
  REQUIRE(holds(ring.peek(), 0, 72));
  ring.release();  // The space is not freed until flush().
  CHECK_FALSE(send(72, 3));
  CHECK_FALSE(send(72, 3));
  REQUIRE(holds(ring.peek(), 1, 72));
  ring.flush();  // Free: 48 bytes at the end and 80 at the start.
  CHECK_FALSE(send(80, 3));
  REQUIRE(send(72, 3));
  CHECK_FALSE(send(1, 4));
  for (const auto& [number, bytes] : {std::pair<std::uint64_t, std::size_t>{1, 72}, {2, 40}, {3, 72}}) {
    CHECK(holds(ring.peek(), number, bytes));
    ring.release();
  }
  CHECK(ring.peek().empty());
  CHECK(send(4, 5));
}

TEST_CASE("claimed frames are invisible until publish()") {
  ByteRing ring(1024);
  for (std::uint64_t i = 0; i < 3; ++i) fill(ring.claim(20), i);
  CHECK(ring.is_empty());
  CHECK(ring.peek().empty());
  ring.publish();
  for (std::uint64_t i = 0; i < 3; ++i) {
    CHECK(holds(ring.peek(), i, 20));
    ring.release();
  }
  CHECK(ring.peek().empty());
}

TEST_CASE("released space becomes reusable after flush() or when peek() finds the ring empty") {
  ByteRing ring(64);
  fill(ring.claim(24), 0);
  fill(ring.claim(24), 1);
  ring.publish();
  CHECK_FALSE(ring.peek().empty());
  ring.release();
  CHECK(ring.claim(24).empty());
  ring.flush();
  CHECK_FALSE(ring.claim(24).empty());
  CHECK(ring.claim(24).empty());
  CHECK_FALSE(ring.peek().empty());
  ring.release();
  CHECK(ring.peek().empty());
  CHECK_FALSE(ring.claim(24).empty());
}

TEST_CASE("a million frames pass between two threads intact and in order") {
  constexpr std::uint64_t count = 1'000'000;
  ByteRing ring(64 << 10);
  std::thread producer([&ring] { produce_all(ring, count); });
  std::uint64_t expected = 0;
  bool right = true;
  while (right && expected < count) {
    const std::uint64_t before = expected;
    right &= consume_some(ring, expected);
    if (expected == before) std::this_thread::yield();
  }
  REQUIRE(right);
  producer.join();
  CHECK(ring.is_empty());
}

TEST_CASE("one consumer reads eight byte rings in per-producer order") {
  constexpr std::uint64_t count = 20'000;
  std::array<std::unique_ptr<ByteRing>, 8> rings;
  std::vector<std::thread> producers;
  for (auto& ring : rings) {
    ring = std::make_unique<ByteRing>(16 << 10);
    producers.emplace_back([&ring] { produce_all(*ring, count); });
  }
  std::array<std::uint64_t, 8> expected{};
  bool right = true;
  for (std::uint64_t total = 0; total < 8 * count;) {
    const std::uint64_t before = total;
    total = 0;
    for (std::size_t i = 0; i < rings.size(); ++i) {
      right &= consume_some(*rings[i], expected[i]);
      total += expected[i];
    }
    if (total == before) std::this_thread::yield();
  }
  for (auto& producer : producers) producer.join();
  CHECK(right);
}

}  // namespace lockstep::byte_ring_test
