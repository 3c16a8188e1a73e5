// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MessageTypes holds the tables and structs of FlatBuffers binary schemas (.bfbs), validated and with all references
/// resolved. Verification and JSON conversion both use it, so they agree on which messages are valid. Const methods are
/// thread-safe.

#include <cstddef>
#include <cstdint>
#include <expected>
#include <span>
#include <string>
#include <unordered_map>
#include <vector>

namespace lockstep::fbs {

struct Object;
struct Enum;

enum class Kind : std::uint8_t {
  // Stored inline.
  boolean,
  signed_integer,
  unsigned_integer,
  real,
  structure,
  // A field of the following kinds holds an offset to its value, not the value itself.
  string,
  table,
  union_value,
  nested_buffer,
  flexbuffer,
};

/// What a signed integer without `enumeration` means if it has one of the types `lockstep.Time` and
/// `lockstep.Duration`.
enum class TimeKind : std::uint8_t { none, time, duration };

struct Type {
  Kind kind = Kind::string;
  std::uint32_t bytes = 4;  ///< Size within a table, struct or vector.
  std::uint32_t alignment = 4;
  const Object* object = nullptr;     ///< Set for a struct, a table and a nested buffer.
  const Enum* enumeration = nullptr;  ///< Set for an enum, a union and a union's tag.
  std::uint32_t decimals = 0;         ///< N for a `lockstep.DecimalN`, which is a signed integer without `enumeration`.
  TimeKind time_kind = TimeKind::none;

  [[nodiscard]] bool is_inline() const { return kind <= Kind::structure; }
};

struct Field {
  std::string name;
  Type type;                       ///< For a vector or an array, the type of an element.
  std::uint32_t offset = 0;        ///< Position within a struct, in bytes.
  std::uint32_t array_length = 0;  ///< 0 unless the field is a fixed-length array.
  bool is_vector = false;
  bool required = false;
  bool deprecated = false;
  bool key = false;
  bool has_default = false;        ///< The field is a scalar of a table and is not optional.
  std::uint64_t default_bits = 0;  ///< The default of an integer, bool or enum, sign-extended.
  double default_real = 0;
};

/// A table or a struct.
struct Object {
  std::string name;  ///< Fully qualified.
  Type type;
  std::vector<Field> fields;  ///< Indexed by field id.
  /// True if the object has only a few scalars, structs and strings. Such a message cannot expand to a huge size by
  /// referring to the same data many times, so flatc's generated verifier can replace the slower verify_message().
  bool is_simple = false;
};

/// An enum or a union.
struct Enum {
  struct Value {
    std::string name;
    std::uint64_t bits = 0;  ///< Sign-extended if the enum is signed.
    Type member;             ///< Used only by unions.
  };
  std::vector<Value> values;
  bool bit_flags = false;
  std::uint32_t decimals = 0;  ///< N for a `lockstep.DecimalN`.
  TimeKind time_kind = TimeKind::none;

  /// Returns null if no value has these bits.
  [[nodiscard]] const Value* find(std::uint64_t bits) const;
  /// Returns the union member that `tag` selects, or null if the tag is NONE or unknown.
  [[nodiscard]] const Type* member(std::uint64_t tag) const;
};

class MessageTypes {
 public:
  MessageTypes();
  MessageTypes(MessageTypes&&) noexcept;
  MessageTypes& operator=(MessageTypes&&) noexcept;
  ~MessageTypes();

  /// Adds the types of a binary schema, which may be untrusted. Fails if it is invalid or uses 64-bit offsets.
  [[nodiscard]] std::expected<void, std::string> add(std::span<const std::byte> bfbs);

  /// Returns null if the message type is unknown.
  [[nodiscard]] const Object* find(std::uint32_t message_type) const;
  /// Returns all type names, sorted.
  [[nodiscard]] std::vector<std::string> names() const;
  /// Returns the tables and structs of each schema.
  [[nodiscard]] const std::vector<std::vector<Object>>& objects() const { return objects_; }

 private:
  // One inner vector per schema. Types point to the elements, so inner vectors are never resized or copied.
  std::vector<std::vector<Object>> objects_;
  std::vector<std::vector<Enum>> enums_;
  std::unordered_map<std::uint32_t, const Object*> by_id_;
};

// Verifies an untrusted message against its schema. The verifier that flatc generates is not sufficient for this:
//
// * It resets its depth limit in each nested buffer, so a recursive schema lets a client overflow the stack.
// * It does not limit the sharing of vectors and strings, so a small message can take very long to read.
// * It accepts a FlexBuffer with an unterminated key, or with fewer keys than values.
// * It skips deprecated fields, which lockstep prints and forwards.

/// Returns true if all of `payload` is safe to read as a `type`, within max_message_depth and max_message_expansion.
/// Takes time linear in the size of the payload and does not allocate. Thread-safe.
[[nodiscard]] bool verify_message(const Object& type, std::span<const std::byte> payload);

}  // namespace lockstep::fbs
