// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Application holds a program's actor types, an O(1) handler lookup table and the Manifest, which describes the
/// program's state layouts and messages. application<A...>() builds the Application once. It is immutable and
/// thread-safe.

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "lockstep/detail/actor_type.hpp"
#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/message_types.hpp"
#include "lockstep/manifest.hpp"

namespace lockstep {

/// A program's actor types, handlers and Manifest. Get one from application(). It is immutable and thread-safe.
class Application {
 public:
  /// Describes a program that consists of `actors`. `schemas` are the binary FlatBuffers schemas (.bfbs) of its
  /// messages. Their bytes and `actors` must outlive this object.
  Application(std::span<const ActorType> actors, std::span<const std::span<const std::byte>> schemas,
              std::uint32_t release_number = 1, std::vector<std::string> retired = {});

  /// Returns a copy of this Application with another release number and list of retired actor types (see Program).
  [[nodiscard]] Application as_release(std::uint32_t number, std::vector<std::string> retired = {}) const;
  [[nodiscard]] std::uint32_t release() const { return manifest_.release(); }
  [[nodiscard]] std::span<const std::string> retired_actors() const { return retired_actors_; }
  [[nodiscard]] std::span<const std::span<const std::byte>> message_schemas() const { return message_schemas_; }
  [[nodiscard]] const fbs::MessageTypes& message_types() const { return types_; }

  /// Returns null if the actor type is unknown.
  [[nodiscard]] const ActorType* actor(std::uint32_t actor_type) const {
    for (const ActorType& type : actors_) {
      if (type.id == actor_type) return &type;
    }
    return nullptr;
  }
  /// Takes the name_id() that a client or another group has sent for an actor type, and returns the id of that type.
  /// The two differ only for a later name of a renamed type.
  [[nodiscard]] std::uint32_t resolve_actor_type(std::uint32_t name_hash) const {
    for (const auto& [alias, id] : aliases_) {
      if (alias == name_hash) return id;
    }
    return name_hash;
  }
  /// What an actor type does with one message type.
  struct Dispatch {
    std::uint64_t ids = 0;  ///< The ids of both types, or 0.
    const ActorType* type = nullptr;
    const Handler* handler = nullptr;
    /// Handler::handle for the message, and for the outcome of a call that sent it. Either may be null.
    decltype(Handler::handle) handles[2] = {};
    std::uint32_t type_index = 0;         ///< The position of `type` in actors().
    std::uint32_t first_block_bytes = 0;  ///< That of `type`.
  };
  /// Returns an empty entry if the actor type neither handles the message type nor sends it in calls.
  [[nodiscard]] const Dispatch& dispatch(std::uint32_t actor_type, std::uint32_t message_type) const {
    const std::uint64_t ids = ids_of(actor_type, message_type);
    std::size_t at = (actor_type ^ message_type) & mask_;  // The ids are already hashes of names.
    while (table_[at].ids != ids && table_[at].type != nullptr) [[unlikely]]
      at = (at + 1) & mask_;
    return table_[at];
  }
  /// Returns the actor type's handler for a message type, or null if there is none.
  [[nodiscard]] const Handler* find(std::uint32_t actor_type, std::uint32_t message_type) const {
    return dispatch(actor_type, message_type).handler;
  }
  /// Returns the name of a message type that some actor handles, or a placeholder. Takes linear time.
  [[nodiscard]] const char* message_name(std::uint32_t message_type) const;
  /// Returns true if `handler` can safely read the untrusted, 16-byte aligned `payload`.
  [[nodiscard]] bool verify(const Handler& handler, std::span<const std::byte> payload) const {
    return has_only_simple_messages_ ? handler.verify(payload) : verify_by_schema(handler, payload);
  }

  [[nodiscard]] std::span<const ActorType> actors() const { return actors_; }
  /// Returns true if any actor can send actor-to-actor messages. If not, executor threads need not wait for each other.
  [[nodiscard]] bool has_sends() const { return has_sends_; }
  /// Returns true if any handler takes a Transaction. The application then needs a single executor.
  [[nodiscard]] bool has_transactions() const { return has_transactions_; }
  [[nodiscard]] bool has_hosted_objects() const { return has_hosted_objects_; }
  [[nodiscard]] bool has_global_queries() const { return has_global_queries_; }
  [[nodiscard]] bool has_prefetch_hints() const { return has_prefetch_hints_; }
  [[nodiscard]] bool has_actor_hints() const { return has_actor_hints_; }
  [[nodiscard]] const Manifest& manifest() const { return manifest_; }
  /// Returns the encoded manifest, as stored in the journal's SCHEMA blocks and in snapshots.
  [[nodiscard]] std::span<const std::byte> schema() const { return schema_; }
  /// Returns the value of BatchHeader::schema_id for this program's batches.
  [[nodiscard]] std::uint64_t schema_id() const { return digest_; }
  /// Returns the XXH3-64 of the encoded manifest. A change to handler code does not affect this hash.
  [[nodiscard]] std::uint64_t digest() const { return digest_; }

 private:
  [[nodiscard]] bool verify_by_schema(const Handler& handler, std::span<const std::byte> payload) const;
  [[nodiscard]] static std::uint64_t ids_of(std::uint32_t actor_type, std::uint32_t message_type) {
    return std::uint64_t{actor_type} << 32U | message_type;
  }

  std::span<const ActorType> actors_;
  std::vector<Dispatch> table_;
  std::size_t mask_ = 0;
  bool has_sends_ = false;
  bool has_transactions_ = false;
  bool has_hosted_objects_ = false;
  bool has_global_queries_ = false;
  bool has_prefetch_hints_ = false;
  bool has_actor_hints_ = false;
  bool has_only_simple_messages_ = true;  // See fbs::Object::is_simple.
  fbs::MessageTypes types_;
  Manifest manifest_;
  std::vector<std::byte> schema_;
  std::uint64_t digest_ = 0;
  std::vector<std::span<const std::byte>> message_schemas_;
  std::vector<std::string> retired_actors_;
  std::vector<std::pair<std::uint32_t, std::uint32_t>> aliases_;
};

namespace detail {

/// Fails to compile unless A differs from the other types in `All` by its id and by its name.
template <class A, class... All>
consteval bool check_actor_name() {
  if constexpr ((HasName<All> && ...)) {
    if constexpr (((actor_id<A> == actor_id<All> || name_id(A::name) == name_id(All::name)) + ...) != 1)
      compile_error<"{0} has the same name, first name or name hash as another actor type; rename one of them", A>();
  }
  return true;
}

template <class A>
void add_schema(std::vector<std::span<const std::byte>>& schemas) {
  if constexpr (requires { A::Schema::data(); }) {
    schemas.push_back(std::as_bytes(std::span(A::Schema::data(), A::Schema::size())));
  }
}

/// Appends the schemas of all messages that `actors` list, each once.
void add_listed_schemas(std::span<const ActorType> actors, std::vector<std::span<const std::byte>>& schemas);

}  // namespace detail

/// Returns the Application for the given actor types. It has the schema of each message that a type lists. For the
/// output of plain flatc, a type must declare `using Schema = RootBinarySchema;` (flatc --bfbs-gen-embed).
template <class... As>
[[nodiscard]] const Application& application() {
  static_assert(sizeof...(As) != 0, "lockstep: an application needs at least one actor type");
  static_assert((detail::check_actor_name<As, As...>() && ...));
  static constexpr ActorType actors[] = {actor_type<As>...};
  static const Application result = [] {
    std::vector<std::span<const std::byte>> schemas;
    (detail::add_schema<As>(schemas), ...);
    detail::add_listed_schemas(actors, schemas);
    return Application(actors, schemas);
  }();
  return result;
}

}  // namespace lockstep
