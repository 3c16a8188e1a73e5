// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Makes the NaNs of an encoded message canonical (canonical_nan.hpp). A message type without floats costs nothing
/// if lockstep-flatc has generated it.

#include <cstddef>

#include "lockstep/detail/message_copier.hpp"

namespace lockstep::fbs {

/// Rewrites the NaNs in a valid table or struct, and in all that it refers to. Does not look into byte vectors.
void canonicalise_nans(TypeTable type, std::byte* object);

}  // namespace lockstep::fbs

namespace lockstep::detail {

template <class M>
struct FieldList;

/// True if lockstep-flatc has found no float that an M can reach. Plain flatc does not tell.
template <class M>
concept FreeOfFloats = requires { requires !FieldList<M>::has_floats; };

/// `message` must be in writable memory.
template <class M>
[[gnu::always_inline]] inline void canonicalise_message([[maybe_unused]] const M* message) {
  if constexpr (!FreeOfFloats<M>)
    fbs::canonicalise_nans(M::MiniReflectTypeTable(), reinterpret_cast<std::byte*>(const_cast<M*>(message)));
}

}  // namespace lockstep::detail
