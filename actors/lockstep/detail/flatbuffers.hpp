// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Includes FlatBuffers as handlers need it. The SDK's headers and those of lockstep-flatc include this header first.

// FlatBuffers checks the index of a vector with an assertion. Without that check, a handler would read bytes that
// differ between replicas. The check therefore stays in a build with NDEBUG.
#if defined(NDEBUG) && defined(FLATBUFFERS_BASE_H_)
#define LOCKSTEP_HAS_UNCHECKED_FLATBUFFERS
#elif defined(NDEBUG) && !defined(FLATBUFFERS_ASSERT)
extern "C" [[gnu::noreturn]] void __assert_fail(const char*, const char*, unsigned, const char*) noexcept;
#define FLATBUFFERS_ASSERT(condition) ((condition) ? void() : __assert_fail(#condition, __FILE__, __LINE__, ""))
#endif

// g++ does not inline a function with this attribute into code that checks its divisors, as actor code does.
#pragma push_macro("no_sanitize_undefined")
#ifdef LOCKSTEP_INLINES_FLATBUFFERS
#define no_sanitize_undefined __unused__
#endif
#include <flatbuffers/flatbuffers.h>
#pragma pop_macro("no_sanitize_undefined")
