// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Value types in the styles of common libraries, with their LOCKSTEP_FIELDS declarations.

#include <cstdint>

#include "lockstep/fields.hpp"

namespace lockstep::testing {

// NOLINTBEGIN(modernize-use-equals-default): a defaulted constructor would be trivial.

/// Has unions as in glm, and leaves its fields uninitialised as in Box2D.
struct LibraryVector {
  LibraryVector() {}
  LibraryVector(float first, float second) : x(first), y(second) {}
  union {
    float x, width;
  };
  union {
    float y, height;
  };
};

/// Has accessors and is not trivially copyable, as in Eigen.
class LibraryCell {
 public:
  LibraryCell() = default;
  LibraryCell(std::int32_t first, std::int32_t second) : values_{first, second} {}
  LibraryCell(const LibraryCell& other) : values_{other.values_[0], other.values_[1]} {}
  LibraryCell& operator=(const LibraryCell&) = default;

  [[nodiscard]] std::int32_t row() const { return values_[0]; }
  [[nodiscard]] std::int32_t& at(int index) { return values_[index]; }

 private:
  std::int32_t values_[2] = {};
};

// NOLINTEND(modernize-use-equals-default)

/// Has padding.
struct LibraryPrice {
  LibraryPrice() = default;
  LibraryPrice(std::uint8_t code, std::int64_t amount) : currency(code), cents(amount) {}
  std::uint8_t currency = 0;
  std::int64_t cents = 0;
};

union LibraryColor {
  float level;
  std::uint8_t bytes[4];
};

}  // namespace lockstep::testing

LOCKSTEP_FIELDS(lockstep::testing::LibraryVector, x, y);
LOCKSTEP_FIELDS(lockstep::testing::LibraryCell, row(), at(1));
LOCKSTEP_FIELDS(lockstep::testing::LibraryPrice, currency, cents);
LOCKSTEP_FIELDS(lockstep::testing::LibraryColor, level);
