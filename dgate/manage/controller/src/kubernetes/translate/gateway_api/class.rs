//! Uses GatewayClasses to determine which Gateways this controller serves.

use crate::kubernetes::objects::gateway::{Gateway, GatewayClass};
use crate::kubernetes::objects::{ObjectKey, ObjectKind, Spec};
use crate::kubernetes::settings::CONTROLLER_NAME;
use crate::kubernetes::translate::translation::TranslationBuilder;
use crate::kubernetes::translate::verdict::{ConditionError, ObjectStatus};
use crate::kubernetes::translate::view::StoreView;

/// The controller responsible for a GatewayClass.
#[derive(PartialEq)]
pub(super) enum ClassOwner {
    ThisController,
    /// Another DGate installation with different `--classes`.
    OtherInstallation,
    OtherController,
    /// The class is missing, or not accepted.
    Unowned,
}

pub(super) fn class_owner(view: &StoreView<'_>, gateway: &Gateway) -> ClassOwner {
    let name = &gateway.gateway_class_name;
    match view.spec(&ObjectKey::new(ObjectKind::GatewayClass, "", name)) {
        Some(Spec::GatewayClass(class)) if class.controller_name != CONTROLLER_NAME => {
            ClassOwner::OtherController
        }
        Some(_) if !view.settings.serves_class(name) => ClassOwner::OtherInstallation,
        Some(Spec::GatewayClass(class)) if class.parameters_ref.is_none() => {
            ClassOwner::ThisController
        }
        _ => ClassOwner::Unowned,
    }
}

pub(crate) fn translate_class(
    builder: &TranslationBuilder<'_>,
    class: &GatewayClass,
) -> ObjectStatus {
    if class.controller_name != CONTROLLER_NAME
        || !builder.view.settings.serves_class(&builder.key.name)
    {
        return ObjectStatus::Unmanaged;
    }
    let error = ConditionError::new(
        "InvalidParameters",
        "this controller has no parameters: remove `parametersRef`",
    );
    ObjectStatus::Class(class.parameters_ref.as_ref().map(|_| error))
}
