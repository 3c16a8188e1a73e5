// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LOCKSTEP_DECLARES(Name) defines the concept Declares_Name<T>. It is true if T has a member with that name other than
/// a field, even a private or overloaded one. The SDK uses it to reject a hook that it would otherwise ignore. The name
/// is ambiguous in a class that derives from T and from another class with that member.

#include <type_traits>

#define LOCKSTEP_DECLARES(Name)                                                      \
  struct Has_##Name {                                                                \
    int Name;                                                                        \
  };                                                                                 \
  template <class T>                                                                 \
  struct Probe_##Name : T, Has_##Name {};                                            \
  template <class T>                                                                 \
  concept Declares_##Name =                                                          \
      !requires { requires std::is_member_object_pointer_v<decltype(&T::Name)>; } && \
      (requires { &T::Name; } || (std::is_class_v<T> && !std::is_final_v<T> && !requires { &Probe_##Name<T>::Name; }))
