// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A message is a FlatBuffers table or struct, generated with `flatc_args` from the root meson.build. Tables support
/// schema evolution. Structs have a fixed layout and are faster. Messages are read in place, at 16-byte alignment.
///
/// A message is verified once, when it arrives from a client. decode() performs no checks.

#include <concepts>
#include <cstddef>
#include <cstdint>
#include <span>
#include <type_traits>

#include "lockstep/address.hpp"
#include "lockstep/detail/flatbuffers.hpp"

// The build generates this header. Without a build, there is no library that could differ.
#if __has_include(<lockstep/detail/library_versions.hpp>)
#include <lockstep/detail/library_versions.hpp>
#endif

namespace lockstep {

namespace detail {
template <class M>
concept Named = requires {
  { M::GetFullyQualifiedName() } -> std::convertible_to<const char*>;
};
}  // namespace detail

/// A FlatBuffers `table`.
template <class M>
concept TableMessage = std::is_base_of_v<flatbuffers::Table, M> && detail::Named<M> && requires {
  M::Traits::Create;
  M::MiniReflectTypeTable();
};

/// A FlatBuffers `struct`.
template <class M>
concept StructMessage = !std::is_base_of_v<flatbuffers::Table, M> && std::is_trivially_copyable_v<M> &&
                        detail::Named<M> && requires { typename M::Traits::type; };

template <class M>
concept Message = TableMessage<M> || StructMessage<M>;

/// The hash of the message's fully qualified name. It is stable across builds, compilers and machines.
template <Message M>
inline constexpr std::uint32_t message_id = name_id(M::GetFullyQualifiedName());

/// Maximum nesting depth of tables, counted across nested buffers.
inline constexpr flatbuffers::uoffset_t max_message_depth = 64;
/// Several offsets in a message may refer to the same table, vector or string. With each such object counted once per
/// reference, a message may be at most this many times its encoded size.
inline constexpr std::size_t max_message_expansion = 64;

namespace detail {
[[nodiscard]] inline flatbuffers::Verifier::Options verifier_options(std::size_t message_bytes) {
  flatbuffers::Verifier::Options options;
  options.max_depth = max_message_depth;
  options.max_tables = static_cast<flatbuffers::uoffset_t>(message_bytes);
  return options;
}
}  // namespace detail

/// Returns true if the generated verifier accepts the 16-byte aligned `payload` as an `M`. For a client's message, use
/// Application::verify(), which is stricter.
template <Message M>
[[nodiscard]] bool verify(std::span<const std::byte> payload) {
  if constexpr (StructMessage<M>) {
    return payload.size() == sizeof(M);
  } else {
    if (payload.size() >= FLATBUFFERS_MAX_BUFFER_SIZE) return false;
    flatbuffers::Verifier verifier(reinterpret_cast<const std::uint8_t*>(payload.data()), payload.size(),
                                   detail::verifier_options(payload.size()));
    return verifier.VerifyBuffer<M>(nullptr);
  }
}

/// Returns a view of a payload that passed verify() or came from encode().
template <Message M>
[[nodiscard]] const M& decode(const std::byte* payload) {
  if constexpr (StructMessage<M>) {
    return *reinterpret_cast<const M*>(payload);
  } else {
    return *flatbuffers::GetRoot<M>(payload);
  }
}

}  // namespace lockstep
