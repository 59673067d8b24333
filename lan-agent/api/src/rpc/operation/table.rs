//! The macro behind the tables of operations: it generates an enum, its encoding, and one function for
//! each column.

/// See [`super`] for the format of the entries. The first line names the enum, and the kinds that it
/// contains beside its own entries. Each kind is another table.
macro_rules! operations {
    (@len) => { 0 };
    (@len $len:expr) => { $len };
    (@has_parameters) => { false };
    (@has_parameters $($parameter:ident)+) => { true };
    (@decode $body:ident $name:ident) => { Self::$name };
    (@decode $body:ident $name:ident ($value:ident)) => {
        Self::$name(wire::read($body, "operation")?)
    };
    (@decode $body:ident $name:ident {
        $( $(#[$meta:meta])* $field:ident: $field_type:ty, )*
    }) => {{
        #[derive(serde::Deserialize)]
        struct Parameters {
            $( $(#[$meta])* $field: $field_type, )*
        }
        let Parameters { $($field),* } = wire::read($body, "operation")?;
        Self::$name { $($field),* }
    }};
    (
        enum $table:ident $( { $( $kind:ident($kind_type:ty) ),* } )?;
        $(
            $(#[$doc:meta])*
            $number:literal $name:ident
            $( { $( $(#[$meta:meta])* $field:ident: $field_type:ty ),* $(,)? } )?
            $( ($value:ident: $value_type:ty) )?
            => effect: $effect:expr, place: $place:expr, priority: $priority:expr,
            needs: $requirement:expr $(, len: $len:expr)?;
        )*
    ) => {
        #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
        #[serde(untagged)]
        pub enum $table {
            $( $( $kind($kind_type), )* )?
            $(
                $(#[$doc])*
                $name $( { $( $(#[$meta])* $field: $field_type, )* } )? $( ($value_type) )?,
            )*
        }

        // The block keeps these imports out of the module of the table.
        const _: () = {
            use $crate::rpc::{Requirement, RpcError, operation::{Effect, Place, Priority}, wire};

            #[allow(unused_variables, reason = "few columns depend on all parameters")]
            impl $table {
                #[cfg(test)]
                pub(in crate::rpc) const NUMBERS: &[u16] = &[$($number),*];

                /// Identifies the operation between nodes.
                pub(in crate::rpc) fn number(&self) -> u16 {
                    match self {
                        $( $( Self::$kind(operation) => operation.number(), )* )?
                        $( Self::$name $( { $($field),* } )? $( ($value) )? => $number, )*
                    }
                }

                /// The name of the entry, whatever its kind. Exported spans have this name.
                pub fn name(&self) -> &'static str {
                    match self {
                        $( $( Self::$kind(operation) => operation.name(), )* )?
                        $( Self::$name { .. } => stringify!($name), )*
                    }
                }

                pub fn effect(&self) -> Effect {
                    match self {
                        $( $( Self::$kind(operation) => operation.effect(), )* )?
                        $( Self::$name $( { $($field),* } )? $( ($value) )? => $effect, )*
                    }
                }

                pub fn place(&self) -> Place {
                    match self {
                        $( $( Self::$kind(operation) => operation.place(), )* )?
                        $( Self::$name $( { $($field),* } )? $( ($value) )? => $place, )*
                    }
                }

                pub fn priority(&self) -> Priority {
                    match self {
                        $( $( Self::$kind(operation) => operation.priority(), )* )?
                        $( Self::$name $( { $($field),* } )? $( ($value) )? => $priority, )*
                    }
                }

                pub fn requirement(&self) -> Requirement<'_> {
                    match self {
                        $( $( Self::$kind(operation) => operation.requirement(), )* )?
                        $( Self::$name $( { $($field),* } )? $( ($value) )? => $requirement, )*
                    }
                }

                /// Returns the size of the keys, values and texts in bytes.
                pub fn content_len(&self) -> usize {
                    match self {
                        $( $( Self::$kind(operation) => operation.content_len(), )* )?
                        $( Self::$name $( { $($field),* } )? $( ($value) )? => {
                            operations!(@len $($len)?)
                        }, )*
                    }
                }

                pub(in crate::rpc) fn has_parameters(&self) -> bool {
                    match self {
                        $( $( Self::$kind(operation) => operation.has_parameters(), )* )?
                        $( Self::$name $( { $($field),* } )? $( ($value) )? => {
                            operations!(@has_parameters $( $($field)* )? $($value)?)
                        }, )*
                    }
                }

                /// Decodes the parameters of an operation. Returns `None` for an unknown number.
                pub(in crate::rpc) fn decode(number: u16, body: &[u8]) -> Result<Option<Self>, RpcError> {
                    $( $(
                        if let Some(operation) = <$kind_type>::decode(number, body)? {
                            return Ok(Some(Self::$kind(operation)));
                        }
                    )* )?
                    Ok(Some(match number {
                        $( $number => operations!(
                            @decode body $name
                            $( { $( $(#[$meta])* $field: $field_type, )* } )? $( ($value) )?
                        ), )*
                        _ => return Ok(None),
                    }))
                }
            }
        };
    };
}

pub(super) use operations;
