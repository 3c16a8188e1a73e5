// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/region.hpp"

#include <doctest/doctest.h>

#include <cstdint>
#include <utility>

#include "base/testing/results.hpp"

namespace lockstep::region_test {

TEST_CASE("an allocated region is zeroed, writable and at least the requested size") {
  for (const std::size_t bytes : {std::size_t{100}, std::size_t{3} << 20}) {
    auto region = must(Region::allocate(bytes, "a test"));
    CHECK(region.size() >= bytes);
    CHECK(region.data()[bytes - 1] == std::byte{0});
    region.data()[bytes - 1] = std::byte{1};
    if (region.pages() != PageKind::plain) CHECK(reinterpret_cast<std::uintptr_t>(region.data()) % (2U << 20U) == 0);
  }
}

TEST_CASE("a reserved region can exceed physical memory") {
  auto region = must(Region::reserve(std::size_t{1} << 40, "a test"));
  region.data()[region.size() - 1] = std::byte{1};
  CHECK(region.data()[0] == std::byte{0});
}

TEST_CASE("reserving too much address space fails") {
  const auto region = must_fail(Region::reserve(std::size_t{1} << 62, "a test"));
  CHECK(region.code == lockstep::ErrorCode::full);
  CHECK(region.message.find("a test") != std::string::npos);
}

TEST_CASE("moving a Region transfers ownership of its mapping") {
  auto first = must(Region::allocate(4096, "a test"));
  Region second = std::move(first);
  CHECK(first.data() == nullptr);  // NOLINT(bugprone-use-after-move)
  Region third;
  third = std::move(second);
  third.data()[0] = std::byte{1};
  CHECK(third.bytes().size() >= 4096);
}

}  // namespace lockstep::region_test
