// SPDX-License-Identifier: Apache-2.0
#include "base/clock.hpp"

#include <fstream>
#include <string>

#include "lockstep/detail/digest.hpp"

#include <ctime>

namespace lockstep {
namespace {

std::int64_t read_ns(clockid_t id) {
  timespec time{};
  clock_gettime(id, &time);
  return time.tv_sec * 1'000'000'000LL + time.tv_nsec;
}

}  // namespace

std::int64_t SystemClock::real_ns() {
  return read_ns(CLOCK_REALTIME);
}
std::int64_t SystemClock::steady_ns() {
  return read_ns(CLOCK_MONOTONIC);
}
std::int64_t SystemClock::boot_ns() {
  return read_ns(CLOCK_BOOTTIME);
}

std::uint64_t SystemClock::boot_id() {
  static const std::uint64_t id = [] {
    std::string text;
    std::ifstream("/proc/sys/kernel/random/boot_id") >> text;
    return text.empty() ? 0 : xxh3_64(std::as_bytes(std::span(text)));
  }();
  return id;
}

}  // namespace lockstep
