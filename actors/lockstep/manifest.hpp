// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Manifest describes how a program reads its data: the actor types with their state layouts, message lists,
/// hooks and limits, and the message schemas. It excludes handler code. Every journal segment and snapshot stores the
/// manifest, so tools can decode both without the program.
///
/// The encoding is canonical. It does not depend on the compiler, on comments, or on the order of actor types, message
/// lists and schema declarations. A Manifest is immutable and thread-safe.

#include <cstddef>
#include <cstdint>
#include <expected>
#include <map>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "lockstep/address.hpp"
#include "lockstep/state_descriptor.hpp"

namespace lockstep {

struct ActorType;

/// Increases whenever a new version of lockstep computes different state or effects from the same journal.
inline constexpr std::uint32_t execution_version = 9;

/// An encoded manifest is this header, one binary FlatBuffers schema, and sorted lines of the form `KEY<tab>VALUE`.
struct ManifestHeader {
  char magic[8] = {'L', 'K', 'S', 'T', 'M', 'N', 'F', 'T'};
  std::uint32_t version = 1;
  std::uint32_t schema_bytes = 0;
};
static_assert(sizeof(ManifestHeader) == 16 && offsetof(ManifestHeader, schema_bytes) == 12);

/// The state layouts and message schemas of a program, as stored in journals and snapshots.
class Manifest {
 public:
  /// Maps keys such as "actor bank.Branch: arena_bytes" to values. The text before ": " names an actor or schema type.
  using Properties = std::map<std::string, std::string>;

  /// `schemas` are valid binary FlatBuffers schemas (.bfbs).
  Manifest(std::span<const ActorType> actors, std::span<const std::span<const std::byte>> schemas,
           std::uint32_t release_number = 1);

  [[nodiscard]] std::vector<std::byte> encode() const;
  /// Parses and validates untrusted bytes.
  [[nodiscard]] static std::expected<Manifest, std::string> decode(std::span<const std::byte> bytes);

  /// Returns Program::release.
  [[nodiscard]] std::uint32_t release() const;
  /// Returns the state layout of each actor type, by name.
  [[nodiscard]] const std::map<std::string, StateDescriptor>& states() const { return states_; }
  /// Returns the id of each actor type, by each name that it has or had.
  [[nodiscard]] const std::map<std::string, std::uint32_t>& actor_ids() const { return actor_ids_; }
  /// Returns the id of the actor type that has or had this name, or 0.
  [[nodiscard]] std::uint32_t actor_id(const std::string& name) const;
  /// Returns the ids of the actor types that a person can mean by `name`, which may lack its namespace. A full name
  /// matches only its own type.
  [[nodiscard]] std::set<std::uint32_t> match_actor_types(std::string_view name) const;
  /// Returns the name that an actor type has in states(), or an empty string.
  [[nodiscard]] std::string actor_name(std::uint32_t id) const;
  /// Makes actor_id() also accept the names that `later` has given to these actor types. Not thread-safe.
  void accept_names_of(const Manifest& later);
  /// Returns a copy in which each actor type has the name that it has in `other`, unless that name is taken.
  [[nodiscard]] Manifest renamed_as_in(const Manifest& other) const;
  /// Returns the widest rule that has the same kind of key as an actor type.
  [[nodiscard]] KeyRule keys(std::string_view actor_type) const;
  /// Returns one binary FlatBuffers schema that contains all message types.
  [[nodiscard]] std::span<const std::byte> schema() const { return schema_; }
  /// Returns the whole manifest, including the schema, as text.
  [[nodiscard]] Properties properties() const;
  /// Sets the decoder that prints stream events with their fields, for all actor types. Not thread-safe.
  void decode_events_with(const EventDecoder& decoder);

 private:
  Manifest() = default;

  void find_actor_ids();

  Properties properties_;
  std::map<std::string, StateDescriptor> states_;
  std::map<std::string, std::uint32_t> actor_ids_;
  std::vector<std::byte> schema_;
};

/// Lists the changes from `before` to `after`, such as "type bank.Deposit: field memo was added". The result is empty
/// only if both have the same encoding.
[[nodiscard]] std::vector<std::string> compare(const Manifest& before, const Manifest& after);

/// Returns the first 12 changes that compare() lists, as one line for an error message.
[[nodiscard]] std::string summarize_changes(const Manifest& before, const Manifest& after);

}  // namespace lockstep
